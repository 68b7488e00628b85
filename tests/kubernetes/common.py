"""Paths, processes and waiting."""

import os
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "packaging/helm/georepl"


def run(*command: str | Path, **options: Any) -> str:
    """Returns the standard output of a command that must succeed."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=600, **options)
    assert done.returncode == 0, f"{command} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done.stdout


def isolated_env(home: Path) -> dict[str, str]:
    """The environment of helm and kubectl, which must not find the developer's own clusters."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("HELM_", "XDG_"))}
    return {**inherited, "HOME": str(home), "KUBECONFIG": str(home / "kubeconfig")}


def until[T](what: str, poll: Callable[[], T | None], seconds: float = 180) -> T:
    deadline = time.monotonic() + seconds
    while not (value := poll()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.25)
    return value


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])
