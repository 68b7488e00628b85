"""The chart as a copy, as an archive and as a dependency."""

import shutil

from chart import MINIMAL, MONITORED
from common import CHART, ROOT

# The generated monitoring token differs in each rendering.
STABLE = {**MONITORED, "http": {"tokenSecret": {"name": "monitor"}}}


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
