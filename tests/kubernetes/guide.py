"""A shell for the commands of docs/operations/kubernetes.md, in which `kubectl exec` enters the node's pods."""

import json
import re
import shlex
import subprocess

from common import CHART, ROOT


class Guide:
    def __init__(self, api, node, clusters, tenant, directory):
        self.api, self.node, self.directory = api, node, directory
        self.env = {
            **api.env,
            "WEST": clusters.address("west"),
            "EAST": clusters.address("east"),
            "TOPICS": f"{tenant}/*",
            "REPOSITORY": "georepl",
        }
        (directory / "packaging").symlink_to(ROOT / "packaging")
        (directory / "ca.pem").write_bytes(clusters.ca.read_bytes())
        for suffix in ("pem", "key"):
            (directory / f"http.{suffix}").write_bytes((clusters.directory / f"server.{suffix}").read_bytes())
        for cluster in ("west", "east"):
            (directory / f"{cluster}.token").write_text(clusters.token("georepl") + "\n")

    @staticmethod
    def commands(section):
        page = (ROOT / "docs/operations/kubernetes.md").read_text()
        text = page.split(f"\n## {section}\n")[1].split("\n## ")[0]
        blocks = "".join(re.findall(r"```sh\n(.*?)```", text, re.DOTALL))
        commands = re.findall(r"[^\n]*<<END\n.*?\nEND|[^\n]+", blocks, re.DOTALL)
        assert commands
        return [it for it in commands if not it.startswith("docker ")]

    @staticmethod
    def example(heading: str) -> str:
        """The first YAML block under a subsection's heading."""
        page = (ROOT / "docs/operations/kubernetes.md").read_text()
        return page.split(f"\n### {heading}\n")[1].split("```yaml\n")[1].split("```")[0]

    def spawn(self, command):
        if entered := re.match(r"kubectl exec (?:-it )?(\S+) -- ", command):
            command = f"{shlex.join(self.node.pods[entered[1]].exec_prefix())} {command[entered.end() :]}"
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return subprocess.Popen(
            ["timeout", "600", "sh", "-c", command], cwd=self.directory, env=self.env, text=True, **pipes
        )

    def attempt(self, command):
        process = self.spawn(command)
        output = process.communicate()[0]
        print(f"$ {command}\n{output}")
        return process.returncode, output

    def run(self, command):
        code, output = self.attempt(command)
        assert code == 0, output
        return output

    def install(self, values=""):
        for command in self.commands("Install"):
            self.run(command.replace("\nEND", f"\n{values}\nEND"))

    def upgrade(self, flags):
        return self.attempt(f"helm upgrade georepl {CHART} -f values.yaml --wait {flags}")

    def shards(self):
        """The shard of each partition that a process replicates."""
        _, output = self.attempt("kubectl exec georepl-0 -- georepl status --json 2>/dev/null")
        cursors = [cursor for topic in json.loads(output)["topics"] for cursor in topic["cursors"]]
        return sorted(it.get("shard") or "" for it in cursors if it.get("owner"))

    def token(self):
        return self.run("kubectl get secret georepl-monitor -o go-template='{{.data.token | base64decode}}'")

    def replace(self, secret, value, key="token"):
        self.api.request("PATCH", f"/secrets/{secret}", {"stringData": {key: value}})
