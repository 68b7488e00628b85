"""The guide's remedies for a pod that Kubernetes does not replace."""

import os
import signal

import pytest
from common import until
from control_plane import ControlPlane
from guide import Guide


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    """The feature gate is on by default in Kubernetes 1.35.0 to 1.35.3."""
    api = ControlPlane(tmp_path_factory.mktemp("gated-control-plane"), "MaxUnavailableStatefulSet=true")
    try:
        api.start()
        yield api
    finally:
        api.stop()


def uid(api, pod):
    return api.request("GET", f"/pods/{pod}")["metadata"]["uid"]


def test_deletion_completes_a_rollback_that_leaves_the_broken_pod(api, node, clusters, tmp_path):
    orders = clusters.create("rollback")
    guide = Guide(api, node, clusters, "rollback", tmp_path)
    guide.install()
    guide.run("kubectl rollout status statefulset georepl")
    healthy = uid(api, "georepl-0")
    assert guide.upgrade("--set source.tokenSecret.name=missing --timeout 10s")[0] == 1
    until("the broken pod", lambda: any("missing" in str(pod.spec["volumes"]) for pod in list(node.pods.values())))
    broken = uid(api, "georepl-1")
    orders.publish(100)

    rollback, *remedy = guide.commands("Roll back a failed upgrade")
    guide.run(rollback)
    assert guide.attempt("kubectl rollout status statefulset georepl --timeout 15s")[0] == 1
    assert uid(api, "georepl-1") == broken

    for command in remedy:
        guide.run(command)
    assert uid(api, "georepl-1") != broken and uid(api, "georepl-0") == healthy
    assert sorted(orders.consume("east", 100)) == list(range(100))


def test_forced_deletion_repeats_nothing_while_the_old_pod_lives(api, node, clusters, tmp_path):
    orders = clusters.create("lost")
    guide = Guide(api, node, clusters, "lost", tmp_path)
    guide.install()
    guide.run("kubectl rollout status statefulset georepl")

    def replicate(count):
        orders.publish(count)
        until("the replication", lambda: orders.backlog("west", "georepl.east") == 0)

    def owners():
        partitions = orders.stats("west")["partitions"].values()
        anchors = [partition["subscriptions"]["georepl.east"] for partition in partitions]
        return {consumer["address"] for anchor in anchors for consumer in anchor["consumers"]}

    replicate(100)
    first_owners = owners()
    old = node.lose("georepl-0")
    # An eviction is an ordinary deletion, which waits for the kubelet.
    assert guide.attempt("kubectl delete pod georepl-0 --timeout 10s")[0] == 1
    assert uid(api, "georepl-0") == old.uid

    for command in guide.commands("Replace the pod of a lost node"):
        guide.run(command)
    assert node.pods["georepl-0"].uid != old.uid and old.is_running()
    replicate(100)
    assert owners() == first_owners

    # A frozen process keeps its connections open and silent, like a node without power.
    os.kill(old.pid(), signal.SIGSTOP)
    try:
        replicate(100)
        assert owners() != first_owners
    finally:
        os.kill(old.pid(), signal.SIGCONT)
    replicate(100)
    assert old.stop() == 0
    replicate(100)
    assert orders.stats("east")["msgInCounter"] == 500
    assert sorted(orders.consume("east", 500)) == list(range(500))
