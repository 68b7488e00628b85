import os
from pathlib import Path

import image as images
import pytest
from chart import Helm, released_chart
from clusters import Clusters
from common import ROOT, isolated_env
from control_plane import ControlPlane
from node import Node


@pytest.fixture
def helm(tmp_path):
    """Helm without a cluster."""
    return Helm(tmp_path, isolated_env(tmp_path))


@pytest.fixture
def render(helm):
    return helm.render


@pytest.fixture
def cluster_helm(api, tmp_path):
    return Helm(tmp_path, api.env)


@pytest.fixture(scope="session")
def released(tmp_path_factory):
    return released_chart(tmp_path_factory.mktemp("released"))


@pytest.fixture(scope="session")
def binary():
    return Path(os.environ.get("GEOREPL", ROOT / "target/debug/georepl")).resolve()


@pytest.fixture(scope="session")
def image(binary, tmp_path_factory):
    return images.build(binary, tmp_path_factory.mktemp("image"))


@pytest.fixture(scope="session")
def api(tmp_path_factory):
    api = ControlPlane(tmp_path_factory.mktemp("control-plane"))
    try:
        api.start()
        yield api
    finally:
        api.stop()


def run_clusters(tmp_path_factory):
    clusters = Clusters(tmp_path_factory.mktemp("pulsar"))
    try:
        clusters.start()
        yield clusters
    finally:
        clusters.rig("down")


@pytest.fixture(scope="session")
def clusters(tmp_path_factory):
    yield from run_clusters(tmp_path_factory)


@pytest.fixture
def own_clusters(tmp_path_factory):
    """For a test that writes gigabytes. The bookies keep those until they stop, and a hosted runner has 14 GB."""
    yield from run_clusters(tmp_path_factory)


@pytest.fixture
def node(api, image, tmp_path_factory):
    node = Node(api, image, tmp_path_factory.mktemp("node"))
    try:
        yield node
        api.run("helm", "uninstall", "georepl", "--ignore-not-found")
        api.run("kubectl", "delete", "pods,secrets", "--all", "--timeout=3m")
    finally:
        node.stop()
        for log in sorted(node.directory.glob("*/log")):
            print(f"== {log}", *log.read_text().splitlines()[-15:], sep="\n")
