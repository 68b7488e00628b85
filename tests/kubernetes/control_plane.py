"""etcd, the API server and the StatefulSet controller, on loopback."""

import json
import secrets
import ssl
import subprocess
import urllib.request
from pathlib import Path
from typing import Any

from common import free_port, isolated_env, run, until


class ControlPlane:
    def __init__(self, directory: Path, feature_gates: str = "") -> None:
        self.directory = directory
        self.feature_gates = f"--feature-gates={feature_gates}"
        self.processes: list[subprocess.Popen[bytes]] = []
        self.port = free_port()
        self.token = secrets.token_hex(16)
        self.ca = directory / "certificates/apiserver.crt"
        self.kubeconfig = directory / "kubeconfig"
        self.env = isolated_env(directory)

    def start(self) -> None:
        etcd, key = f"http://127.0.0.1:{free_port()}", self.directory / "accounts.key"
        run("openssl", "genrsa", "-out", key, "2048")
        (self.directory / "tokens").write_text(f"{self.token},admin,1,system:masters\n")
        self.spawn(
            "etcd",
            "--unsafe-no-fsync",
            f"--listen-client-urls={etcd}",
            f"--advertise-client-urls={etcd}",
            f"--listen-peer-urls=http://127.0.0.1:{free_port()}",
        )
        self.spawn(
            "kube-apiserver",
            self.feature_gates,
            f"--etcd-servers={etcd}",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            f"--secure-port={self.port}",
            "--endpoint-reconciler-type=none",
            f"--cert-dir={self.ca.parent}",
            "--token-auth-file=tokens",
            "--authorization-mode=RBAC",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-account-issuer=https://127.0.0.1",
        )
        server = {"server": f"https://127.0.0.1:{self.port}", "certificate-authority": str(self.ca)}
        config = {
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.kubeconfig.touch(mode=0o600)
        self.kubeconfig.write_text(json.dumps({"apiVersion": "v1", "kind": "Config", **config}))
        until("the API server", self.is_ready)
        self.run("kubectl", "label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
        self.spawn(
            "kube-controller-manager",
            self.feature_gates,
            f"--kubeconfig={self.kubeconfig}",
            "--secure-port=0",
            "--leader-elect=false",
            "--controllers=statefulset,serviceaccount,garbagecollector",
        )

    def stop(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()

    def spawn(self, *command: str) -> None:
        with open(self.directory / f"{command[0]}.log", "w") as log:
            self.processes.append(subprocess.Popen(command, cwd=self.directory, env=self.env, stdout=log, stderr=log))

    def is_ready(self) -> bool:
        assert all(it.poll() is None for it in self.processes), f"a server has exited; see {self.directory}"
        try:
            return bool(self.request("GET", ""))
        except OSError:
            return False

    def run(self, *command: str | Path, **options: Any) -> str:
        return run(*command, env=self.env, **options)

    def request(self, method: str, path: str, body: object = None) -> Any:
        """`path` is relative to the default namespace of the core API."""
        kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        request = urllib.request.Request(
            f"https://127.0.0.1:{self.port}/api/v1/namespaces/default{path}",
            method=method,
            data=None if body is None else json.dumps(body).encode(),
            headers={"Authorization": f"Bearer {self.token}", "Content-Type": kind},
        )
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self.ca))
        with urllib.request.build_opener(urllib.request.ProxyHandler({}), tls).open(request, timeout=60) as response:
            return json.load(response)
