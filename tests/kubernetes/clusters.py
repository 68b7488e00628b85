"""Two Pulsar clusters with TLS and tokens, and the applications, which use Pulsar's Python client."""

import base64
import hmac
import json
import os
import ssl
import urllib.request
from pathlib import Path
from typing import Any

import pulsar
from common import ROOT, run


class Clusters:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.ca = directory / "ca.pem"
        self.env: dict[str, str] = {}

    def rig(self, *args: str) -> str:
        return run(ROOT / "tests/rig/pulsar/rig", "--dir", self.directory / "rig", *args)

    def start(self) -> None:
        request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "30"]
        # Python's default TLS context refuses a CA without a key usage.
        authority = ["-subj", "/CN=ca", "-addext", "keyUsage=keyCertSign"]
        run(*request, *authority, "-keyout", "ca.key", "-out", "ca.pem", cwd=self.directory)
        extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
        server = ["-subj", "/CN=127.0.0.1", "-CA", "ca.pem", "-CAkey", "ca.key", *extensions]
        run(*request, *server, "-keyout", "server.key", "-out", "server.pem", cwd=self.directory)
        releases = ["--west-version", "3.0.7", "--east-version", "4.0.7"]
        self.rig("up", "--token", "--tls", str(self.directory), "--heap", "768", "--owner", str(os.getpid()), *releases)
        self.env = dict(line.split("=", 1) for line in self.rig("env").splitlines())

    def address(self, cluster: str) -> str:
        broker, admin = (self.env[f"{cluster.upper()}_{name}_TLS"] for name in ("BROKER", "ADMIN"))
        return f"{broker}?admin={admin}#{cluster}"

    def token(self, role: str, **claims: object) -> str:
        def encode(data: bytes) -> bytes:
            return base64.urlsafe_b64encode(data).rstrip(b"=")

        signed = b".".join(encode(json.dumps(it).encode()) for it in ({"alg": "HS256"}, {"sub": role, **claims}))
        signature = hmac.digest((self.directory / "rig/secret").read_bytes(), signed, "sha256")
        return (signed + b"." + encode(signature)).decode()

    def admin(self, cluster: str, method: str, path: str, body: object = None) -> Any:
        request = urllib.request.Request(
            f"{self.env[f'{cluster.upper()}_ADMIN_TLS']}/admin/v2/{path}",
            method=method,
            data=None if body is None else json.dumps(body).encode(),
            headers={"Authorization": f"Bearer {self.token('admin')}", "Content-Type": "application/json"},
        )
        tls = urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=self.ca))
        with urllib.request.build_opener(urllib.request.ProxyHandler({}), tls).open(request, timeout=60) as response:
            return json.loads(response.read() or "null")

    def create(self, tenant: str, partitions: int = 4) -> Orders:
        """The role georepl administers the tenant in both clusters, and is no superuser."""
        for cluster in ("west", "east"):
            self.admin(cluster, "PUT", f"tenants/{tenant}", {"adminRoles": ["georepl"], "allowedClusters": [cluster]})
        orders = Orders(self, f"{tenant}/eu/orders")
        self.admin("west", "PUT", f"namespaces/{tenant}/eu", {"replication_clusters": ["west"]})
        self.admin("west", "PUT", f"persistent/{orders.name}/partitions", partitions)
        self.admin("west", "PUT", f"persistent/{orders.name}/subscription/billing")
        return orders

    def client(self, cluster: str) -> pulsar.Client:
        return pulsar.Client(
            self.env[f"{cluster.upper()}_BROKER"],
            authentication=pulsar.AuthenticationToken(self.token("admin")),
            logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error),
        )


class Orders:
    """A partitioned topic with the subscription billing. Each message starts with its number."""

    def __init__(self, clusters: Clusters, name: str) -> None:
        self.clusters, self.name = clusters, name
        self.published = 0

    def publish(self, count: int, size: int = 10) -> None:
        client = self.clusters.client("west")
        producer = client.create_producer(self.name, block_if_queue_full=True, max_pending_messages=100)
        results: list[pulsar.Result] = []
        for number in range(self.published, self.published + count):
            producer.send_async(str(number).ljust(size).encode(), lambda result, _: results.append(result))
        producer.flush()
        client.close()
        assert results == [pulsar.Result.Ok] * count
        self.published += count

    def consume(self, cluster: str, count: int) -> list[int]:
        client = self.clusters.client(cluster)
        consumer = client.subscribe(self.name, "billing")
        numbers = []
        for _ in range(count):
            message = consumer.receive(120_000)
            consumer.acknowledge(message)
            numbers.append(int(message.data()))
        consumer.close()
        client.close()
        return numbers

    def stats(self, cluster: str) -> Any:
        return self.clusters.admin(cluster, "GET", f"persistent/{self.name}/partitioned-stats")

    def subscriptions(self, cluster: str) -> Any:
        return self.stats(cluster)["subscriptions"]

    def backlog(self, cluster: str, subscription: str = "billing") -> int | None:
        """None unless every partition has the subscription."""
        # Pulsar 3.0's own total can omit partitions when their subscriptions differ, as georepl's readers do.
        stats = self.stats(cluster)
        found = [it["subscriptions"].get(subscription) for it in stats["partitions"].values()]
        if len(found) < stats["metadata"]["partitions"] or None in found:
            return None
        return sum(int(it["msgBacklog"]) for it in found)
