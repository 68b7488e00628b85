"""The values and the installations of the released chart keep working."""

import json

import pytest
import yaml
from chart import MINIMAL, MONITORED, config_of, pod_of
from common import until

# The released chart has no http.allowPlaintext, so these tests use the value that both charts accept.
HTTPS = {"certificateSecret": {"name": "tls"}}
REQUIRED = {**MINIMAL, "http": HTTPS}


@pytest.fixture
def installed(api):
    """Returns what an upgrade must keep, for each object of the release dr."""

    def installed():
        kinds = "statefulsets,services,configmaps,secrets"
        flags = ["-l", "app.kubernetes.io/instance=dr", "-o", "json"]
        return {
            (manifest["kind"], manifest["metadata"]["name"]): (
                manifest["metadata"]["uid"],
                manifest.get("spec", {}).get("selector"),
                manifest.get("spec", {}).get("serviceName"),
                manifest.get("data"),
            )
            for manifest in json.loads(api.run("kubectl", "get", kinds, *flags))["items"]
        }

    yield installed
    api.run("helm", "uninstall", "dr", "--ignore-not-found")
    # A later test's node would run a pod that is left over.
    until("the pods to go", lambda: not api.request("GET", "/pods")["items"])


def succeed(done):
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("release", ["georepl", "dr", "eu.dr", "r" * 51, "georepl-" + "r" * 45])
def test_released_values_render_the_same_pods(render, released, release):
    values = yaml.safe_load((released / "values.yaml").read_text())
    for side in ("source", "remote"):
        values[side] |= {**MINIMAL[side], "tokenSecret": {"name": side, "key": "jwt"}}
    values["http"] |= HTTPS
    values |= {
        **MONITORED,
        "match": ["shop/*"],
        "image": {"repository": "registry.example/georepl", "tag": "1"},
        "serviceAccountName": "replicator",
        "podLabels": {"team": "a", "app.kubernetes.io/name": "ignored"},
        "podAnnotations": {"owner": "b"},
        "global": {"imageRegistry": "mirror.example"},
    }
    old = render(values, release, chart=released, required=REQUIRED)
    new = render(values, release, required=REQUIRED)
    assert new.keys() == old.keys()
    assert all(new[kind]["metadata"]["name"] == old[kind]["metadata"]["name"] for kind in old)
    assert config_of(new) == config_of(old)
    for objects in (old, new):
        for label in ("app.kubernetes.io/version", "helm.sh/chart"):
            del pod_of(objects)["metadata"]["labels"][label]
    for kind in ("StatefulSet", "Service"):
        assert new[kind]["spec"] == old[kind]["spec"]


# With --reuse-values, Helm takes the defaults of the old chart, so every newer value is missing.
@pytest.mark.parametrize("flags", ["", "--reuse-values"])
def test_upgrade_keeps_the_objects_and_the_token(cluster_helm, released, installed, flags):
    succeed(cluster_helm("install dr", {}, chart=released, required=REQUIRED))
    before = installed()
    assert len(before) == 4
    succeed(cluster_helm(f"upgrade dr {flags}", {}, required=REQUIRED))
    assert installed() == before


def test_upgrade_of_a_release_without_a_certificate_needs_the_flag(cluster_helm, released, installed):
    required = {key: value for key, value in MINIMAL.items() if key != "http"}
    succeed(cluster_helm("install dr", {}, chart=released, required=required))
    before = installed()
    assert "http.allowPlaintext" in cluster_helm("upgrade dr", {}, required=required).stderr
    assert installed() == before
    succeed(cluster_helm("upgrade dr --reuse-values --set http.allowPlaintext=true", {}, required=required))
    assert installed().keys() == before.keys()


def test_upgrade_under_an_alias_keeps_the_objects_and_admits_a_second_alias(cluster_helm, released, installed):
    old = cluster_helm.parent([{"alias": "north"}], {"north": REQUIRED}, released)
    succeed(cluster_helm("install dr", {}, **old))
    before = installed()
    new = cluster_helm.parent([{"alias": "north"}, {"alias": "south"}], {"north": REQUIRED, "south": REQUIRED})
    # The second upgrade finds the labels that the first has written.
    for values in ({}, {}, {"north": {"nameOverride": "georepl"}}):
        succeed(cluster_helm("upgrade dr", values, **new))
        after = installed()
        assert {key: after[key] for key in before} == before
        assert {name for _, name in after.keys() - before} == {"dr-south", "dr-south-monitor"}

    # `helm template` cannot see the installed StatefulSet, so it needs nameOverride.
    rendered = cluster_helm.objects({"north": {"nameOverride": "georepl"}}, "dr", **new)
    assert {(manifest["kind"], manifest["metadata"]["name"]) for manifest in rendered} == after.keys()
