import os
from pathlib import Path

import image as images
import pytest
from clusters import Clusters
from common import ROOT
from control_plane import ControlPlane
from node import Node


@pytest.fixture(scope="session")
def image(tmp_path_factory):
    binary = Path(os.environ.get("GEOREPL", ROOT / "target/debug/georepl")).resolve()
    return images.build(binary, tmp_path_factory.mktemp("image"))


@pytest.fixture(scope="session")
def api(tmp_path_factory):
    api = ControlPlane(tmp_path_factory.mktemp("control-plane"))
    try:
        api.start()
        yield api
    finally:
        api.stop()


@pytest.fixture(scope="session")
def clusters(tmp_path_factory):
    clusters = Clusters(tmp_path_factory.mktemp("pulsar"))
    try:
        clusters.start()
        yield clusters
    finally:
        clusters.rig("down")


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
