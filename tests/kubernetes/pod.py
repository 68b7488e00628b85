"""Runs a Pod object's container in mount, PID and UTS namespaces, as a kubelet and its runtime would."""

import base64
import os
import re
import shlex
import signal
import ssl
import subprocess
import urllib.request
from pathlib import Path
from typing import Any

from common import until
from control_plane import ControlPlane
from image import Image


class Pod:
    def __init__(self, api: ControlPlane, image: Image, manifest: Any, directory: Path, host: str) -> None:
        self.api, self.image, self.directory, self.host = api, image, directory, host
        self.name: str = manifest["metadata"]["name"]
        self.uid: str = manifest["metadata"]["uid"]
        self.spec = manifest["spec"]
        [self.container] = self.spec["containers"]
        self.files: dict[str, dict[str, bytes]] = {}
        self.process: subprocess.Popen[bytes] | None = None
        directory.mkdir()

    def variables(self) -> dict[str, str]:
        variables = dict(it.split("=", 1) for it in self.image.env)
        for it in self.container["env"]:
            if "valueFrom" in it:
                variables[it["name"]] = {"metadata.name": self.name}[it["valueFrom"]["fieldRef"]["fieldPath"]]
            else:
                variables[it["name"]] = it.get("value", "").replace("$$", "$")
        return variables

    def identity(self) -> tuple[int, int]:
        context = self.spec["securityContext"]
        return context["runAsUser"], context["runAsGroup"]

    def read_source(self, source: Any) -> dict[str, bytes]:
        if "configMap" in source:
            data = self.api.request("GET", f"/configmaps/{source['configMap']['name']}")["data"]
            # The pods share this machine's network, so each listens on a loopback address of its own.
            return {name: text.replace('"0.0.0.0:', f'"{self.host}:').encode() for name, text in data.items()}
        data = self.api.request("GET", f"/secrets/{source['secret']['name']}")["data"]
        return {item["path"]: base64.b64decode(data[item["key"]]) for item in source["secret"]["items"]}

    def project_volumes(self) -> None:
        """Each file is a link through `..data`, which a change replaces."""
        for volume in (it for it in self.spec["volumes"] if "projected" in it):
            sources = [self.read_source(source) for source in volume["projected"]["sources"]]
            files = {name: data for source in sources for name, data in source.items()}
            if files == self.files.get(volume["name"]):
                continue
            self.files[volume["name"]] = files
            mount = self.directory / volume["name"]
            version = mount / f"..{os.urandom(4).hex()}"
            version.mkdir(parents=True)
            for name, data in files.items():
                (version / name).write_bytes(data)
                (version / name).chmod(volume["projected"]["defaultMode"])
                os.chown(version / name, 0, self.spec["securityContext"]["fsGroup"])
                if not (mount / name).is_symlink():
                    (mount / name).symlink_to(f"..data/{name}")
            (mount / "..new").symlink_to(version.name)
            (mount / "..new").rename(mount / "..data")

    def start(self) -> None:
        root, variables = self.image.root, self.variables()
        assert self.container["securityContext"]["readOnlyRootFilesystem"]
        (root / "proc").mkdir(exist_ok=True)
        steps = [["hostname", self.name], ["mount", "--bind", "-o", "ro", root, root]]
        steps.append(["mount", "-t", "proc", "proc", root / "proc"])
        for mount in self.container["volumeMounts"]:
            target = root / mount["mountPath"].lstrip("/")
            target.mkdir(parents=True, exist_ok=True)
            volume = self.directory / mount["name"]
            if not volume.exists():
                # An emptyDir outlasts the container.
                volume.mkdir()
                volume.chmod(0o777)
            steps.append(["mount", "--bind", "-o", "ro" if mount.get("readOnly") else "rw", volume, target])
        args = [re.sub(r"\$\((\w+)\)", lambda it: variables[it[1]], arg) for arg in self.container["args"]]
        user, group = self.identity()
        steps.append(
            ["exec", "setpriv", "--no-new-privs", "env", "-i", *(f"{name}={it}" for name, it in variables.items())]
            + ["/usr/sbin/chroot", f"--userspec={user}:{group}", root, *self.image.entrypoint, *args]
        )
        script = "\n".join(shlex.join(map(str, step)) for step in steps)
        unshare = ["unshare", "--mount", "--pid", "--uts", "--fork", "--kill-child", "sh", "-ec", script]
        with open(self.directory / "log", "a") as log:
            self.process = subprocess.Popen(unshare, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def pid(self) -> int | None:
        """The container's PID 1, as this machine sees it."""
        if self.process is None or not self.is_running():
            return None
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text()
        return int(children) if children else None

    def stop(self) -> int | None:
        """Returns the exit code after SIGTERM, or None if the container was not running."""
        if self.process is None or (pid := self.pid()) is None:
            return None
        os.kill(pid, signal.SIGTERM)
        try:
            return self.process.wait(self.spec["terminationGracePeriodSeconds"])
        except subprocess.TimeoutExpired:
            self.process.kill()
            return self.process.wait()

    def get(self, path: str, token: str = "", scheme: str = "") -> str | None:
        """The body of a successful response. Like a kubelet's probe, it does not verify the certificate."""
        scheme = scheme or self.container["livenessProbe"]["httpGet"]["scheme"].lower()
        url = f"{scheme}://{self.host}:{self.container['ports'][0]['containerPort']}{path}"
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"} if token else {})
        tls = urllib.request.HTTPSHandler(context=ssl._create_unverified_context())
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({}), tls).open(request, timeout=10) as it:
                return str(it.read().decode())
        except OSError:
            return None

    def passes(self, probe: str) -> bool:
        http = self.container[probe]["httpGet"]
        assert http["port"] == self.container["ports"][0]["name"]
        return self.get(http["path"], scheme=http["scheme"].lower()) is not None

    def exec_prefix(self) -> list[str]:
        """What `kubectl exec POD --` stands for."""
        pid, (user, group) = until(f"{self.name} to run", self.pid), self.identity()
        variables = [f"{name}={value}" for name, value in self.variables().items()]
        namespaces = ["--mount", "--pid", "--uts", "--root", "--wd", f"--setuid={user}", f"--setgid={group}"]
        return ["env", "-i", *variables, "/usr/bin/nsenter", f"--target={pid}", *namespaces]

    def status(self) -> dict[str, str]:
        return dict(line.split(":", 1) for line in Path(f"/proc/{self.pid()}/status").read_text().splitlines())

    def log(self) -> str:
        return (self.directory / "log").read_text()
