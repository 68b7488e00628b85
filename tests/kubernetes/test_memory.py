"""The chart's memory budget keeps a pod below its limit. Nothing enforces the limit here."""

import re

import pytest
from common import until
from guide import Guide

PARTITIONS = 100
BACKLOG_MIB = 1280
# The program, the prefetch pools, and what the allocator has not returned yet.
OVERHEAD_MIB = 256


@pytest.mark.parametrize(("limit_mib", "message_kib"), [(512, 16), (512, 512), (1024, 16), (1024, 2048)])
def test_peak_with_a_frozen_remote_is_below_the_limit(
    api, own_clusters, node, tmp_path, capsys, limit_mib, message_kib
):
    clusters = own_clusters
    tenant = f"frozen-{limit_mib}-{message_kib}"
    orders = clusters.create(tenant, PARTITIONS)
    guide = Guide(api, node, clusters, tenant, tmp_path)
    for command in guide.commands("Install")[:4]:
        guide.run(command)
    assert guide.upgrade(f"--install --set shards=1,resources.limits.memory={limit_mib}Mi")[0] == 0
    pod, token = node.pods["georepl-0"], guide.token()

    def total(metric):
        text = until("the metrics", lambda: pod.get("/metrics", token))
        return sum(map(float, re.findall(rf"^georepl_{metric}\S* (\S+)$", text, re.MULTILINE)))

    def count(mib):
        return (mib << 10) // message_kib

    def drain():
        until("the backlog to drain", lambda: orders.backlog("west", "georepl.east") == 0, seconds=600)

    # Traffic opens the sessions, and raises their send limits.
    until("the replications", lambda: total("replication_connected") == PARTITIONS, seconds=600)
    orders.publish(max(count(48), PARTITIONS), message_kib << 10)
    drain()
    clusters.rig("pause", "east")
    try:
        used = 0
        # More than the limit, so a daemon that holds the backlog fails.
        for _ in range(BACKLOG_MIB // 128):
            orders.publish(count(128), message_kib << 10)
            used = max(used, total("memory_budget_used_bytes"))
        until("the receipt timeout", lambda: total("replication_connected") == 0)
    finally:
        clusters.rig("resume", "east")
    drain()
    peak_mib = int(pod.status()["VmHWM"].split()[0]) >> 10
    with capsys.disabled():
        print(f"\n{tenant}: budget in use {used / 2**20:.0f} MiB, peak {peak_mib} MiB")
    expected_mib = limit_mib / 4 + PARTITIONS * message_kib / 1024 + OVERHEAD_MIB
    assert used > 0 and peak_mib < expected_mib < limit_mib
