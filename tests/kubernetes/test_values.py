"""The values that Helm charts usually have."""

import re

import pytest
from chart import MONITORED, config_of, container_of, pod_of


def test_common_labels_and_annotations_reach_every_object_but_no_selector(render):
    values = {
        **MONITORED,
        "commonLabels": {"team": "data", "cost": "007", "app.kubernetes.io/name": "ignored"},
        "commonAnnotations": {"owner": "a: b\nc", "backup": "true"},
        "podLabels": {"team": ""},
        "podAnnotations": {"backup": "false"},
        "prometheusRule": {"enabled": True, "labels": {"team": "alerts"}},
    }
    plain, objects = render(MONITORED), render(values)
    for kind, manifest in {**objects, "Pod": pod_of(objects)}.items():
        labels, annotations = manifest["metadata"]["labels"], manifest["metadata"]["annotations"]
        assert labels["team"] == {"Pod": "", "PrometheusRule": "alerts"}.get(kind, "data")
        assert (labels["cost"], labels["app.kubernetes.io/name"]) == ("007", "georepl")
        assert (annotations["owner"], annotations["backup"]) == ("a: b\nc", "false" if kind == "Pod" else "true")
    for kind in ("StatefulSet", "Service", "ServiceMonitor"):
        assert objects[kind]["spec"]["selector"] == plain[kind]["spec"]["selector"]


@pytest.mark.parametrize(
    ("values", "used", "is_created"),
    [
        ({}, None, False),
        ({"serviceAccount": {"create": True}}, "georepl", True),
        ({"serviceAccount": {"create": True, "name": "own"}}, "own", True),
        ({"serviceAccount": {"create": True}, "serviceAccountName": "own"}, "own", True),
        ({"serviceAccount": {"name": "own"}}, "own", False),
        ({"serviceAccount": {"name": "own"}, "serviceAccountName": "own"}, "own", False),
    ],
)
def test_pods_use_the_service_account_without_its_token(render, values, used, is_created):
    objects = render(values)
    spec = pod_of(objects)["spec"]
    assert (spec.get("serviceAccountName"), spec["automountServiceAccountToken"]) == (used, False)
    assert ("ServiceAccount" in objects) == is_created
    if is_created:
        account = objects["ServiceAccount"]
        assert (account["metadata"]["name"], account["automountServiceAccountToken"]) == (used, False)


def test_service_account_takes_annotations_and_can_mount_its_token(render):
    account = {"create": True, "annotations": {"role": "a"}, "automount": True}
    objects = render({"serviceAccount": account, "commonAnnotations": {"owner": "b"}})
    assert objects["ServiceAccount"]["metadata"]["annotations"] == {"role": "a", "owner": "b"}
    assert pod_of(objects)["spec"]["automountServiceAccountToken"] is True


def test_digest_replaces_the_tag(render):
    digest = "sha256:" + "0a" * 32
    image = {"repository": "registry.example:5000/georepl", "tag": "1", "digest": digest}
    assert container_of(render({"image": image}))["image"] == f"registry.example:5000/georepl@{digest}"


def test_namespace_override_moves_every_object_and_alert(render):
    objects = render({**MONITORED, "namespaceOverride": "brokers"})
    assert {manifest["metadata"]["namespace"] for manifest in objects.values()} == {"brokers"}
    selectors = re.findall(r'namespace="(\w+)"', str(objects["PrometheusRule"]))
    assert set(selectors) == {"brokers"}


def test_extra_variables_follow_the_charts_own(render):
    variables = [{"name": "A", "value": "$(POD_NAME): 1"}, {"name": "B", "valueFrom": {"fieldRef": {"fieldPath": "c"}}}]
    sources = [{"secretRef": {"name": "tokens"}, "prefix": "PULSAR_"}]
    container = container_of(render({"extraEnv": variables, "extraEnvFrom": sources}))
    assert container["env"] == container_of(render({}))["env"] + variables
    assert container["envFrom"] == sources


@pytest.mark.parametrize(
    "values", [{"extraEnv": [{"name": "JWT", "value": "a"}]}, {"extraEnvFrom": [{"secretRef": {"name": "tokens"}}]}]
)
def test_address_can_name_an_extra_variable(render, values):
    address = "pulsar://w?admin=http://w&token=env:JWT#west"
    assert config_of(render({**values, "source": {"address": address}}))["source"] == address
