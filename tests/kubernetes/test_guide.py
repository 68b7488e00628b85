"""Runs the commands of docs/operations/kubernetes.md."""

import os
import signal

from common import until
from guide import Guide


def test_migration_through_rotation_rescaling_and_a_bad_upgrade_is_exact(api, node, clusters, image, tmp_path):
    orders = clusters.create("shop", partitions=6)
    guide = Guide(api, node, clusters, "shop", tmp_path)
    orders.publish(300)
    consumed = orders.consume("west", 100)
    clusters.admin("west", "PUT", "persistent/shop/eu/private")
    guide.install("except: [shop/eu/private, shop/none/*]")
    until("two shards", lambda: guide.shards() == ["1/2"] * 3 + ["2/2"] * 3)
    pod, token = node.pods["georepl-0"], guide.token()
    status = pod.status()
    assert (image.user, status["Uid"].split()[0], status["NSpid"].split()[-1]) == (65532, "65532", "1")
    assert int(status["CapEff"], 16) == 0
    assert "georepl_ready 1" in pod.get("/metrics", token) and pod.get("/metrics") is None

    # A bad token keeps the old one, and a good one replaces it. Neither restarts a pod.
    started, pid, new_token = node.started, pod.pid(), "a-new-monitoring-token"
    guide.replace("georepl-monitor", "short")
    until("the report", lambda: "georepl_config_last_reload_successful 0" in pod.get("/metrics", token))
    guide.replace("georepl-monitor", new_token)
    until("the new token", lambda: pod.get("/metrics", new_token))
    assert pod.get("/metrics", token) is None
    guide.replace("east", "\n")
    until("the report", lambda: all("remote-token is empty" in it.log() for it in node.pods.values()))
    guide.replace("east", "no certificate", key="ca.crt")
    until("the swap", lambda: all("remote-ca" in it.log() for it in node.pods.values()))
    clusters.rig("stop", "east")
    clusters.rig("start", "east")
    consumed += orders.consume("west", 50)
    until("a sync with the old token and CA", lambda: orders.backlog("east") == 150)
    assert "keeping the previous certificates" in pod.log()
    assert "georepl_config_last_reload_successful 0" in pod.get("/metrics", new_token)
    guide.replace("east", clusters.ca.read_text(), key="ca.crt")
    guide.replace("east", clusters.token("georepl", jti="rotated"))
    until("the rotation", lambda: "georepl_config_last_reload_successful 1" in pod.get("/metrics", new_token))
    assert (node.started, pod.pid()) == (started, pid)
    orders.publish(200)

    # The next container finds the socket and the lock of this one, which was PID 1 too.
    os.kill(pid, signal.SIGKILL)
    until("the restart", lambda: pod.pid() not in (None, pid) and pod.passes("readinessProbe"))
    guide.run("kubectl exec georepl-0 -- georepl reload")

    assert guide.upgrade("--set shards=3")[0] == 0
    until("three shards", lambda: guide.shards() == ["1/3", "1/3", "2/3", "2/3", "3/3", "3/3"])
    assert guide.token() == new_token
    orders.publish(200)

    # The upgrade stops at the last pod, and the others keep their configuration.
    first = node.pods["georepl-0"]
    assert guide.upgrade("--set shards=3,remote.map=typo --timeout 20s")[0] == 1
    until("the errors", lambda: all("remote.east.map" in it.log() for it in list(node.pods.values())))
    assert node.pods["georepl-0"] is first and first.passes("readinessProbe")
    guide.run("helm rollback georepl --wait")
    assert guide.upgrade("")[0] == 0
    orders.publish(100)
    consumed += orders.consume("west", 150)

    cutover, *clean_up = guide.commands("Cut over")
    code, output = guide.attempt(cutover.replace("--confirm", "--stop true"))
    assert code == 2 and "--stop needs /bin/sh" in output
    assert "east" in guide.run("kubectl exec georepl-0 -- georepl remote list")
    application = clusters.client("west")
    producer = application.create_producer(orders.name)
    switch = guide.spawn(cutover)
    assert any(line.startswith("ready") for line in switch.stdout)
    producer.send(b"800")
    application.close()
    output = switch.communicate("\n")[0]
    assert switch.returncode == 0 and output.endswith("\nGO\n"), output
    for command in clean_up:
        guide.run(command)

    assert list(orders.subscriptions("west")) == ["billing"]
    assert not any("private" in it for it in clusters.admin("east", "GET", "persistent/shop/eu"))
    assert sorted(consumed + orders.consume("east", 801 - len(consumed))) == list(range(801))
    until("an empty backlog", lambda: orders.backlog("east") == 0)
    until("the pods to exit", lambda: not node.pods)
    # The pod with the bad configuration was not running, or exited by itself.
    assert node.exit_codes.count(0) >= len(node.exit_codes) - 1 > 0
    assert set(node.exit_codes) <= {0, 2, None}


def test_failover_needs_no_source_and_stranded_messages_arrive(api, node, clusters, tmp_path):
    orders = clusters.create("standby")
    guide = Guide(api, node, clusters, "standby", tmp_path)
    orders.publish(300)
    consumed = orders.consume("west", 100)
    guide.install()
    until("the sync", lambda: orders.backlog("west", "georepl.east") == 0 and orders.backlog("east") == 200)
    guide.run("kubectl scale statefulset georepl --replicas 0")
    until("the pods to exit", lambda: not node.pods)
    orders.publish(50)

    clusters.rig("stop", "west")
    try:
        guide.run("kubectl scale statefulset georepl --replicas 2")
        # Any pod can run the command for all shards.
        pod = until("a pod", lambda: node.pods.get("georepl-1"))
        until("its start", lambda: pod.passes("livenessProbe"))
        assert not pod.passes("readinessProbe")
        [failover] = guide.commands("Fail over")
        assert "FAILED OVER: 4 partitions" in guide.run(failover.replace("georepl-0", "georepl-1"))
        consumed += orders.consume("east", 200)
    finally:
        clusters.rig("start", "west")

    assert sorted(consumed + orders.consume("east", 50)) == list(range(350))
    until("an empty backlog", lambda: orders.backlog("east") == 0)


def test_pod_is_not_ready_with_a_refused_token(api, node, clusters, tmp_path):
    clusters.create("refused")
    guide = Guide(api, node, clusters, "refused", tmp_path)
    (tmp_path / "west.token").write_text(clusters.token("georepl", exp=1))
    *preparation, install = guide.commands("Install")[:5]
    for command in preparation:
        guide.run(command)
    assert install.startswith("helm install") and guide.attempt(f"{install} --timeout 15s")[0] == 1
    # The guide promises the cause in the log.
    until("the cause", lambda: "Failed to authenticate" in node.pods["georepl-0"].log())
    guide.replace("west", clusters.token("georepl"))
    guide.run("kubectl rollout status statefulset georepl")
    assert node.started == 2
