"""Runs Helm on the chart, on a copy of it, or on a parent chart that depends on it."""

import json
import subprocess
import tomllib
from pathlib import Path
from typing import Any

import yaml
from common import CHART, ROOT, run

type Values = dict[str, Any]
type Manifest = dict[str, Any]

MINIMAL: Values = {
    "source": {"address": "pulsar://127.0.0.1:1?admin=http://127.0.0.1:1#west"},
    "remote": {"address": "pulsar://127.0.0.1:2?admin=http://127.0.0.1:2#east"},
    "match": "shop/*",
    "http": {"allowPlaintext": True},
}
MONITORED: Values = {"serviceMonitor": {"enabled": True}, "prometheusRule": {"enabled": True}}
# The commit of 0.1.4, the first release with the chart.
RELEASED = "3eb42199"


class Helm:
    def __init__(self, directory: Path, env: dict[str, str]) -> None:
        self.directory, self.env = directory, env

    def __call__(
        self, command: str, values: Values | str, chart: Path = CHART, required: Values = MINIMAL
    ) -> subprocess.CompletedProcess[str]:
        """Runs a Helm command with the required values and `values`, which may be YAML text."""
        for name, content in (("required", required), ("values", values)):
            (self.directory / name).write_text(content if isinstance(content, str) else json.dumps(content))
        line = ["helm", *command.split(), str(chart), "-f", "required", "-f", "values"]
        return subprocess.run(
            line, cwd=self.directory, env=self.env, capture_output=True, text=True, timeout=300, check=False
        )

    def objects(self, values: Values | str, arguments: str = "georepl", **options: Any) -> list[Manifest]:
        done = self(f"template {arguments}", values, **options)
        assert done.returncode == 0, done.stderr
        return [manifest for manifest in yaml.safe_load_all(done.stdout) if manifest]

    def render(self, values: Values | str, arguments: str = "georepl", **options: Any) -> dict[str, Manifest]:
        """The objects by their kind."""
        return {manifest["kind"]: manifest for manifest in self.objects(values, arguments, **options)}

    def refusal(self, values: Values | str, arguments: str = "georepl", **options: Any) -> str:
        done = self(f"template {arguments}", values, **options)
        assert done.returncode == 1, done.stdout
        return done.stderr

    def package(self, chart: Path, directory: Path) -> Path:
        run("helm", "package", chart, "--destination", directory, env=self.env)
        [archive] = directory.glob("*.tgz")
        return archive

    def parent(self, dependencies: list[Values], values: Values, chart: Path = CHART) -> dict[str, Any]:
        """The options for a parent chart with these values. Each dependency is `chart` with some more fields."""
        version = yaml.safe_load((chart / "Chart.yaml").read_text())["version"]
        parent = self.directory / f"platform-{version}"
        self.package(chart, parent / "charts")
        dependencies = [{"name": "georepl", "version": version, **fields} for fields in dependencies]
        manifest = {"apiVersion": "v2", "name": "platform", "version": "1.0.0", "dependencies": dependencies}
        (parent / "Chart.yaml").write_text(json.dumps(manifest))
        (parent / "values.yaml").write_text(json.dumps(values))
        return {"chart": parent, "required": {}}


def released_chart(directory: Path) -> Path:
    archive = directory / "released.tar"
    run("git", "archive", "--output", archive, RELEASED, "packaging/helm", "examples/deploy/alerts.yml", cwd=ROOT)
    run("tar", "--extract", "--file", archive, cwd=directory)
    return directory / "packaging/helm/georepl"


def config_of(objects: dict[str, Manifest]) -> dict[str, Any]:
    return tomllib.loads(objects["ConfigMap"]["data"]["georepl.toml"])


def pod_of(objects: dict[str, Manifest]) -> Manifest:
    return objects["StatefulSet"]["spec"]["template"]


def container_of(objects: dict[str, Manifest]) -> Manifest:
    [container] = pod_of(objects)["spec"]["containers"]
    return container
