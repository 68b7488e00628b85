"""The chart's values, against the API server's validation and the image's `run --check`."""

import json
import re
import tomllib
from pathlib import Path

import pytest
import yaml
from chart import config_of
from common import CHART, ROOT, run, until

OPERATOR = "github.com/prometheus-operator/prometheus-operator@v0.85.0"


def test_four_values_suffice_and_the_version_is_the_workspaces(helm, render):
    assert helm("lint --strict", {}).returncode == 0
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    assert render({})["StatefulSet"]["spec"]["template"]["spec"]["containers"][0]["image"] == f"georepl:{version}"


@pytest.mark.parametrize(
    ("values", "cause"),
    [
        ({"shard": 2}, "shard"),
        ({"shards": 0}, "shards"),
        ({"replicate": "false"}, "replicate"),
        ({"source": {"tokenSecrets": {"name": "west"}}}, "tokenSecrets"),
        ({"remote": {"caSecret": {"nmae": "east"}}}, "nmae"),
        ({"resources": {"limit": {"memory": "1Gi"}}}, "limit"),
        ({"resources": {"limits": {"memroy": "1Gi"}}}, "memroy"),
        ({"resources": {"limits": {"memory": "512m"}}}, "at least 512Mi"),
        ({"resources": {"limits": {"memory": "256Mi"}}}, "at least 512Mi"),
        ({"resources": {"limits": None}}, "set memoryBudget"),
        ({"serviceAccount": {"name": "a"}, "serviceAccountName": "b"}, "set only one"),
        ({"image": {"digest": "0a" * 32}}, "digest"),
        ({"extraEnv": [{"name": "GEOREPL_MATCH", "value": "*"}]}, "GEOREPL_MATCH, which the chart sets"),
        ({"extraVolumes": [{"name": "tmp", "emptyDir": {}}]}, "extraVolumes has tmp"),
        ({"extraEnv": [{"name": "TOKIO_WORKER_THREADS", "value": 2}]}, "extraEnv"),
        ({"source": {"address": "pulsar://w?admin=http://w&token=env:JWT#west"}}, "extraEnv lacks"),
        ({"match": []}, "match needs"),
        ({"http": {"allowPlaintext": False}}, "http.certificateSecret.name, or set http.allowPlaintext"),
        ({"source": {"address": ""}}, "source.address needs"),
        ({"remote": {"address": "pulsar://east:6650#east"}}, "remote.address needs"),
        ({"remote": {"address": "pulsar://east:6650?admin=http://east"}}, "remote.address needs"),
        ({"source": {"address": "pulsar://w?admin=http://w&token=s3cret#west"}}, "source.tokenSecret"),
        ({"source": {"address": "pulsar://w?token=file:west.token&admin=http://w#west"}}, "source.tokenSecret"),
    ],
)
def test_mistake_is_refused_by_name(helm, values, cause):
    done = helm("template georepl", values)
    assert done.returncode == 1 and cause in done.stderr and "s3cret" not in done.stderr, done.stderr


def test_plaintext_is_allowed_only_without_a_certificate(render):
    assert config_of(render({}))["http"]["allow_plaintext"] is True
    secured = config_of(render({"http": {"certificateSecret": {"name": "tls"}}}))["http"]
    assert "cert" in secured and "allow_plaintext" not in secured


def with_one_null(values):
    """Each key of the nested values, and the values that set only that key to null."""
    for key, value in values.items():
        yield key, {key: None}
        if isinstance(value, dict):
            yield from ((name, {key: inner}) for name, inner in with_one_null(value))


def test_null_unsets_a_value_or_is_refused_by_name(helm, tmp_path):
    (tmp_path / "monitored").write_text("serviceMonitor: {enabled: true}\nprometheusRule: {enabled: true}")
    refused = set()
    for key, values in with_one_null(yaml.safe_load((CHART / "values.yaml").read_text())):
        done = helm("template georepl -f monitored", values)
        assert "interface {}" not in done.stderr and "<nil>" not in done.stdout, values
        if done.returncode != 0:
            assert key in done.stderr
            refused.add(key)
    assert refused >= {"shards", "replicate", "subscriptions", "port"}
    assert refused.isdisjoint({"caSecret", "certificateSecret", "podLabels", "labels"})


@pytest.mark.parametrize(
    ("values", "budget"),
    [
        ({}, "256MiB"),
        ({"resources": {"limits": {"memory": "512Mi"}}}, "128MiB"),
        ({"resources": {"limits": {"memory": "1.5Gi"}}}, "384MiB"),
        ({"resources": {"limits": {"memory": "2G"}}}, "476MiB"),
        ({"resources": None, "memoryBudget": "100MiB"}, "100MiB"),
    ],
)
def test_budget_follows_the_memory_limit(render, values, budget):
    assert config_of(render(values))["limits"]["memory"] == budget


def test_users_text_stays_text(render):
    odd = ['shop/"a"', "shop/b\\c'", "shop/{{d}} #é\n[http]"]
    remote = {"address": "pulsar://a:1,b:2?admin=http://a:3,b:4/x&#dc.2", "subscriptions": odd}
    objects = render({"match": odd, "except": "$(yes)", "remote": remote})
    config, [container] = config_of(objects), objects["StatefulSet"]["spec"]["template"]["spec"]["containers"]
    assert {"name": "GEOREPL_EXCEPT", "value": "$$(yes)"} in container["env"]
    assert (config["rule"][0]["match"], config["rule"][0]["except"]) == (odd, "$(yes)")
    assert config["remote"]["dc.2"]["subscriptions"] == odd
    assert config["remote"]["dc.2"]["url"] == "pulsar://a:1,b:2?admin=http://a:3,b:4/x#dc.2"


def test_every_value_is_accepted_by_the_api_server_and_the_daemon(api, node, cluster_helm, render, tmp_path):
    operator = Path(json.loads(run("go", "mod", "download", "-json", OPERATOR, cwd=tmp_path))["Dir"])
    for kind in ("servicemonitors", "prometheusrules"):
        definition = operator / f"example/prometheus-operator-crd/monitoring.coreos.com_{kind}.yaml"
        api.run("kubectl", "create", "-f", definition)
        api.run("kubectl", "wait", "--for=condition=Established", "-f", definition)
    subject = ["-subj", "/CN=georepl", "-keyout", "tls.key", "-out", "tls.crt"]
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *subject, cwd=tmp_path)
    token = "a-token-of-the-operator"
    literals = [f"--from-literal=t={token}", '--from-literal=credentials.json={"client_id":"a","client_secret":"b"}']
    files = ["--from-file=tls.crt", "--from-file=tls.key", "--from-file=ca.crt=tls.crt"]
    api.run("kubectl", "create", "secret", "generic", "all", *literals, *files, cwd=tmp_path)
    secret, tls = {"name": "all"}, "pulsar+ssl://127.0.0.1:1?admin=https://127.0.0.1:1"
    values = {
        "source": {
            "address": f"{tls}&oauth2-issuer=https://127.0.0.1:1#west",
            "oauth2Secret": secret,
            "caSecret": secret,
            "fromBookies": "zk://127.0.0.1:1/ledgers",
        },
        "remote": {
            "address": f"{tls}#east",
            "tokenSecret": {**secret, "key": "t"},
            "clientCertificateSecret": secret,
            "policies": False,
            "map": ["shop/eu=store/europe"],
            "bytesPerSecond": "50MiB",
            "messagesPerSecond": 2_000_000,
        },
        "except": ["shop/test/*"],
        "start": "2025-01-31T12:00:00Z",
        "forward": True,
        "log": {"format": "text", "level": "info"},
        "http": {"port": 9000, "tokenSecret": {**secret, "key": "t"}, "certificateSecret": secret},
        "serviceMonitor": {"enabled": True, "labels": {"release": "a"}, "tlsConfig": {"serverName": "georepl"}},
        "prometheusRule": {"enabled": True, "labels": {"release": "a"}, "lagSeconds": 45},
        "imagePullSecrets": [secret],
        "podAnnotations": {"a": "b"},
        "podLabels": {"c": "d"},
        "nodeSelector": {"e": "f"},
        "tolerations": [{"operator": "Exists"}],
        "commonLabels": {"g": "h"},
        "commonAnnotations": {"i": "j"},
        "serviceAccount": {"create": True, "annotations": {"k": "l"}},
        "extraEnv": [{"name": "ADMIN_TOKEN", "value": "an-admin-token-of-the-operator"}],
        "extraConfig": {"http": {"token": "env:ADMIN_TOKEN"}, "rule": [{"match": "logs/*", "messages_per_second": 9}]},
        "extraVolumes": [{"name": "extra", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "extra", "mountPath": "/extra"}],
    }
    objects = render(values)
    assert "Secret" not in objects
    strict = ["kubectl", "create", "--dry-run=server", "--validate=strict", "-f", "-"]
    api.run(*strict, input=yaml.safe_dump_all(objects.values()))
    rules = objects["PrometheusRule"]["spec"]
    run("promtool", "check", "rules", "/dev/stdin", input=yaml.safe_dump(rules))
    expressions = {it["alert"]: it["expr"] for it in rules["groups"][0]["rules"]}
    assert expressions["GeoreplLagHigh"].endswith(" > 45") and "GeoreplPodsMissing" in expressions
    selectors = re.findall(r"\b(?:georepl_\w+|up\b)(\{[^}]*|)", " ".join(expressions.values()))
    assert selectors and all(it.startswith('{namespace="default", service="georepl"') for it in selectors)

    done = cluster_helm("install georepl", values)
    assert done.returncode == 0, done.stderr
    pod = until("the pod", lambda: node.pods.get("georepl-0"))
    metrics = until("the metrics", lambda: pod.get("/metrics", token, "https"))
    assert "georepl_ready 0" in metrics and pod.passes("livenessProbe")
    assert pod.get("/metrics", "an-admin-token-of-the-operator", "https")
    assert "1 remote, 2 rules" in run(*pod.exec_prefix(), "georepl", "run", "--check")
    assert "has reloaded" in run(*pod.exec_prefix(), "georepl", "reload")
