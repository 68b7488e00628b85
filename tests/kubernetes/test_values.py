"""The values that Helm charts usually have."""

from chart import MONITORED, pod_of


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
