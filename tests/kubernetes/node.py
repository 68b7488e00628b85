"""Stands in for the scheduler and the kubelet: runs the API server's pods, and reports their readiness."""

import threading
import urllib.error
from pathlib import Path
from typing import Any

from control_plane import ControlPlane
from image import Image
from pod import Pod


class Node:
    def __init__(self, api: ControlPlane, image: Image, directory: Path) -> None:
        self.api, self.image, self.directory = api, image, directory
        self.pods: dict[str, Pod] = {}
        # The pods that run on an unreachable node, by their UID.
        self.lost: dict[str, Pod] = {}
        self.lock = threading.Lock()
        self.started = 0
        self.exit_codes: list[int | None] = []
        self.is_stopping = threading.Event()
        self.thread = threading.Thread(target=self.run)
        self.thread.start()

    def stop(self) -> None:
        self.is_stopping.set()
        self.thread.join()
        for pod in (*self.pods.values(), *self.lost.values()):
            pod.stop()

    def lose(self, name: str) -> Pod:
        """Cuts a pod's node off from the API server. The container keeps running, and no deletion completes."""
        with self.lock:
            pod = self.pods.pop(name)
            self.lost[pod.uid] = pod
        # The node lifecycle controller would report this.
        status = {"conditions": [{"type": "Ready", "status": "False"}]}
        self.api.request("PATCH", f"/pods/{name}/status", {"status": status})
        return pod

    def run(self) -> None:
        while not self.is_stopping.wait(1):
            for manifest in self.api.request("GET", "/pods")["items"]:
                try:
                    with self.lock:
                        self.sync(manifest)
                except urllib.error.HTTPError as error:
                    # The pod, or the source of a volume, is gone or not there yet.
                    if error.code not in (404, 409):
                        raise

    def sync(self, manifest: Any) -> None:
        name = manifest["metadata"]["name"]
        if manifest["metadata"]["uid"] in self.lost:
            return
        if "deletionTimestamp" in manifest["metadata"]:
            if name in self.pods:
                self.exit_codes.append(self.pods[name].stop())
                del self.pods[name]
            self.api.request("DELETE", f"/pods/{name}?gracePeriodSeconds=0")
            return
        if name not in self.pods:
            binding = {"metadata": {"name": name}, "target": {"kind": "Node", "name": "stand-in"}}
            self.api.request("POST", f"/pods/{name}/binding", binding)
            self.started += 1
            directory = self.directory / f"{self.started}-{name}"
            self.pods[name] = Pod(self.api, self.image, manifest, directory, f"127.0.80.{self.started}")
        pod = self.pods[name]
        pod.project_volumes()
        if not pod.is_running():
            pod.start()
        ready = {"type": "Ready", "status": str(pod.passes("livenessProbe") and pod.passes("readinessProbe"))}
        status = {"phase": "Running", "conditions": [ready]}
        self.api.request("PATCH", f"/pods/{name}/status", {"status": status})
