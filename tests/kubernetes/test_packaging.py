"""The chart as a copy, as an archive and as a dependency."""

import shutil

import pytest
import yaml
from chart import MINIMAL, MONITORED, config_of, pod_of
from common import CHART, ROOT, run
from guide import Guide

# The generated monitoring token differs in each rendering.
STABLE = {**MONITORED, "http": {"allowPlaintext": True, "tokenSecret": {"name": "monitor"}}}


def test_alert_rules_are_those_of_the_examples():
    same = (CHART / "files/alerts.yml").read_bytes() == (ROOT / "examples/deploy/alerts.yml").read_bytes()
    assert same, "run: cp examples/deploy/alerts.yml packaging/helm/georepl/files/"


def test_copy_archive_and_windows_checkout_render_the_same(helm, tmp_path):
    assert not [path for path in CHART.rglob("*") if path.is_symlink()]
    copy, windows = (shutil.copytree(CHART, tmp_path / name, symlinks=True) for name in ("copy", "windows"))
    for file in (path for path in windows.rglob("*") if path.is_file()):
        file.write_bytes(file.read_bytes().replace(b"\n", b"\r\n"))
    expected = helm.objects(STABLE)
    for chart in (copy, windows, helm.package(copy, tmp_path / "archive")):
        assert helm.objects(STABLE, chart=chart) == expected


def test_condition_turns_the_dependency_on_and_off(helm):
    values = {"global": {"imageRegistry": "mirror.example"}, "georepl": {**MINIMAL, **STABLE, "enabled": True}}
    parent = helm.parent([{"condition": "georepl.enabled"}], values)
    assert helm.render({}, "dr", **parent) == helm.render(STABLE, "dr")
    assert helm.objects({"georepl": {"enabled": False, "match": []}}, "dr", **parent) == []


@pytest.mark.parametrize(
    ("release", "values", "name", "application"),
    [
        ("dr", {}, "dr-georepl", "georepl"),
        ("georepl-back", {}, "georepl-back", "georepl"),
        ("dr", {"nameOverride": "standby"}, "dr-standby", "standby"),
        ("eu-standby", {"nameOverride": "standby"}, "eu-standby", "standby"),
        ("dr", {"fullnameOverride": "standby"}, "standby", "georepl"),
        ("dr", {"nameOverride": "1", "fullnameOverride": "no"}, "no", "1"),
    ],
)
def test_overrides_name_every_object_and_reference(render, release, values, name, application):
    objects = render({**MONITORED, **values}, release)
    assert objects.pop("Secret")["metadata"]["name"] == f"{name}-monitor"
    assert {manifest["metadata"]["name"] for manifest in objects.values()} == {name}
    spec = objects["StatefulSet"]["spec"]
    assert spec["serviceName"] == name
    assert spec["selector"]["matchLabels"]["app.kubernetes.io/name"] == application
    config, token = pod_of(objects)["spec"]["volumes"][0]["projected"]["sources"]
    assert (config["configMap"]["name"], token["secret"]["name"]) == (name, f"{name}-monitor")
    [endpoint] = objects["ServiceMonitor"]["spec"]["endpoints"]
    assert endpoint["relabelings"] == [{"action": "replace", "targetLabel": "job", "replacement": "georepl"}]
    down = objects["PrometheusRule"]["spec"]["groups"][0]["rules"][0]
    assert down["expr"] == f'up{{namespace="default", service="{name}", job="georepl"}} == 0'


@pytest.mark.parametrize(
    ("release", "aliases"),
    [
        ("dr", {"north": {}, "south": {}, "georepl": {}}),
        ("georepl-north-south", {"north": {}, "south": {}, "georepl": {}}),
        ("dr", {"toEast": {}, "toeast": {}, "to_east": {}, "to-east": {}, "_east_": {}, "no": {}, "7": {}}),
        ("dr", {"a" * 70 + "1": {}, "a" * 70 + "2": {}}),
        ("r" * 53, {"north": {}, "south": {}, "georepl": {}}),
        ("dr", {alias: {"nameOverride": "standby", "fullnameOverride": alias} for alias in ("north", "south")}),
    ],
)
def test_aliases_share_no_name_and_no_selector(api, helm, release, aliases):
    shared = {**MINIMAL, **MONITORED, "serviceAccount": {"create": True}}
    values = {alias: {**shared, **own, "match": f"{alias}/*"} for alias, own in aliases.items()}
    objects = helm.objects({}, release, **helm.parent([{"alias": alias} for alias in aliases], values))
    groups = {}
    for manifest in objects:
        group = groups.setdefault(manifest["metadata"]["name"].removesuffix("-monitor"), {})
        assert manifest["kind"] not in group
        group[manifest["kind"]] = manifest
    assert sorted(config_of(group)["rule"][0]["match"] for group in groups.values()) == sorted(
        f"{alias}/*" for alias in aliases
    )

    def selected(selector, manifest_of):
        labels = {name: manifest_of(group)["metadata"]["labels"] for name, group in groups.items()}
        return [name for name in groups if selector.items() <= labels[name].items()]

    for name, group in groups.items():
        assert len(name) <= 52
        assert selected(group["StatefulSet"]["spec"]["selector"]["matchLabels"], pod_of) == [name]
        assert selected(group["Service"]["spec"]["selector"], pod_of) == [name]
        monitored = group["ServiceMonitor"]["spec"]["selector"]["matchLabels"]
        assert selected(monitored, lambda other: other["Service"]) == [name]
    built_in = [manifest for manifest in objects if not manifest["apiVersion"].startswith("monitoring.")]
    api.run("kubectl", "create", "--dry-run=server", "--validate=strict", "-f", "-", input=yaml.safe_dump_all(built_in))


def test_guides_parent_chart_renders_the_guides_configuration(helm, tmp_path):
    shutil.copytree(CHART, tmp_path / "georepl")
    parent = tmp_path / "platform"
    parent.mkdir()
    (parent / "Chart.yaml").write_text(Guide.example("Use the chart as a dependency"))
    run("helm", "dependency", "update", cwd=parent, env=helm.env)
    north = {**MINIMAL, **yaml.safe_load(Guide.example("Other keys of the configuration")), "enabled": True}
    objects = helm.render({"north": north, "south": {"enabled": False}}, "dr", chart=parent, required={})
    assert objects["StatefulSet"]["metadata"]["name"] == "dr-north"
    assert [rule["match"] for rule in config_of(objects)["rule"]] == ["logs/*", "shop/*"]
