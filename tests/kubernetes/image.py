"""Builds the last stage of the Containerfile from a given binary, and unpacks it. It pulls nothing."""

import json
from dataclasses import dataclass
from pathlib import Path

from common import ROOT, run


@dataclass
class Image:
    root: Path
    entrypoint: list[str]
    env: list[str]
    user: int


def build(binary: Path, directory: Path) -> Image:
    stage, layout, bundle = directory / "build", f"{directory}/oci:test", directory / "bundle"
    stage.mkdir()
    run(ROOT / "packaging/image-root", binary, stage / "image")
    buildah = ["buildah", f"--root={directory}/store", f"--runroot={directory}/run", "--storage-driver=vfs"]
    run(*buildah, "build", "--pull-never", f"--build-context=build={stage}", "--tag=georepl", ROOT)
    run(*buildah, "push", "--disable-compression", "georepl", f"oci:{layout}")
    run("umoci", "unpack", "--image", layout, bundle)
    process = json.loads((bundle / "config.json").read_text())["process"]
    return Image(bundle / "rootfs", process["args"], process["env"], process["user"]["uid"])
