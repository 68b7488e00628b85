"""extraConfig, against the configuration reference and the daemon's `run --check`."""

import os
import re

import pytest
from chart import MINIMAL, config_of, container_of, pod_of
from common import ROOT, run

TOKENS = [{"name": name, "value": f"a-long-enough-{name}"} for name in ("ADMIN", "MESSAGES")]
# For each table of the reference, the keys that extraConfig sets.
SETTABLE = {
    "Top level": {"bookie_bytes_per_second": 5_000_000_000, "shutdown_timeout": "1m"},
    "`[remote.NAME]`": {
        "window_entries": 1_000_000,
        "window_size": "8MiB",
        "receipt_timeout": "10s",
        "max_retry_delay": "5s",
        "create_topics": False,
    },
    "`[[rule]]`": {"ttl": "1h", "messages_per_second": 20_000_000, "bytes_per_second": 1024, "idle_timeout": "5m"},
    "`[http]`": {
        "token": "env:ADMIN",
        "message_token": "env:MESSAGES",
        "max_body_size": "1MiB",
        "request_timeout": "5s",
        "advertise": "http://127.0.0.1:7680",
    },
    "`[limits]`": {"metric_topics": 0, "entry_cache": "1MiB", "bookie_cache": 4_194_304},
    "`[log]`": {},
}


def nested(top, remote, rule, http, limits, log):
    return {**top, "remote": {"east": remote}, "rule": [rule], "http": http, "limits": limits, "log": log}


def documented_keys(heading):
    section = (ROOT / "docs/reference/configuration.md").read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    cells = re.findall(r"^\| (`[^|]*)\|", section, re.MULTILINE)
    assert cells
    return {key for cell in cells for key in re.findall(r"`(\w+)`", cell)}


@pytest.mark.parametrize("heading", SETTABLE)
def test_every_other_documented_key_is_refused_with_a_remedy(helm, heading):
    # A rule with match is a further rule.
    for key in documented_keys(heading) - SETTABLE[heading].keys() - {"match"}:
        extra = nested(*({key: "s3cret"} if table == heading else {} for table in SETTABLE))
        refusal = helm.refusal({"extraConfig": extra})
        assert re.search(rf"extraConfig\S*\.{key} .*; (set the value .* instead|remove it)", refusal), refusal
        assert "s3cret" not in refusal


@pytest.mark.parametrize("is_dependency", [False, True])
def test_daemon_accepts_every_settable_key(helm, binary, tmp_path, is_dependency):
    source = {**MINIMAL["source"], "fromBookies": "zk://127.0.0.1:1/ledgers"}
    values = {**MINIMAL, "source": source, "extraEnv": TOKENS, "extraConfig": nested(*SETTABLE.values())}
    objects = helm.render({}, **helm.parent([{}], {"georepl": values})) if is_dependency else helm.render(values)
    config = config_of(objects)
    tables = config, config["remote"]["east"], config["rule"][0], config["http"], config["limits"], config["log"]
    for table, expected in zip(tables, SETTABLE.values(), strict=True):
        # 1.0 == 1 in Python, so this compares the text.
        assert repr({key: table[key] for key in expected}) == repr(expected)

    (tmp_path / "http-token").write_text("a-long-enough-monitoring-token")
    file = tmp_path / "georepl.toml"
    file.write_text(objects["ConfigMap"]["data"]["georepl.toml"].replace("/etc/georepl", str(tmp_path)))
    env = os.environ | {variable["name"]: variable["value"] for variable in TOKENS}
    assert "1 remote, 1 rule" in run(binary, "run", "--check", "--config", file, env=env)


def test_set_flag_overrides_and_null_removes_a_key(helm):
    extra = {"shutdown_timeout": "1m", "limits": {"metric_topics": 1, "entry_cache": "1MiB"}, "log": {"level": None}}
    settings = ("limits.metric_topics=7", "limits.entry_cache=null", "shutdown_timeout=null")
    flags = " ".join(f"--set extraConfig.{setting}" for setting in settings)
    config = config_of(helm.render({"extraConfig": extra}, f"georepl {flags}"))
    assert repr(config["limits"]) == repr({"memory": "256MiB", "metric_topics": 7})
    assert "shutdown_timeout" not in config and config["log"] == {"format": "json"}


def test_further_rules_come_first_and_commands_select_their_topics(render):
    rules = [{"idle_timeout": "5m"}, {"match": ["logs/*", "shop/audit/*"], "start": "latest", "messages_per_second": 9}]
    values = {"except": ["*/test/*"], "forward": True, "extraConfig": {"rule": rules}}
    shared = {"to": "east", "except": ["*/test/*"], "forward": True}
    own = {**shared, "match": "shop/*", "start": "earliest", "idle_timeout": "5m"}
    assert config_of(render(values))["rule"] == [{**shared, **rules[1]}, own]

    # The clean-up runs in pods without rules, and must still find every anchor.
    stopped = render({**values, "replicate": False})
    assert "rule" not in config_of(stopped)
    assert {"name": "GEOREPL_MATCH", "value": "shop/*\nlogs/*\nshop/audit/*"} in container_of(stopped)["env"]


def test_changed_key_restarts_the_pods(render):
    pods = [pod_of(render({"extraConfig": {"limits": {"metric_topics": count}}})) for count in (1, 2)]
    assert len({pod["metadata"]["annotations"]["checksum/config"] for pod in pods}) == 2


@pytest.mark.parametrize(("timeout", "seconds"), [(None, 45), ("500ms", 16), ("2min", 135), ("1h 30m5s", 5420)])
def test_grace_period_follows_the_shutdown_timeout(render, timeout, seconds):
    pod = pod_of(render({"extraConfig": {"shutdown_timeout": timeout}}))
    assert pod["spec"]["terminationGracePeriodSeconds"] == seconds


@pytest.mark.parametrize(
    ("extra", "cause"),
    [
        ({"listener": {"listen": "127.0.0.1:7650"}}, "extraConfig.listener does not apply"),
        ({"retention": {"time": "7d"}}, "extraConfig.retention does not apply"),
        ({"autorecovery": {"enabled": False}}, "extraConfig.autorecovery does not apply"),
        ({"remote": {"north": {"window_entries": 1}}}, "put the keys in extraConfig.remote.east"),
        ({"remote": {"window_entries": 1}}, "put the keys in extraConfig.remote.east"),
        ({"rule": [{}, {"match": "a/*", "except": "a/b/*"}]}, "extraConfig.rule[1].except conflicts"),
        ({"rule": [{"match": []}]}, "match"),
        ({"rule": {"ttl": "1h"}}, "array"),
        ({"http": {"token": "s3cret"}}, "extraConfig.http.token would be stored"),
        ({"shutdown_timeout": 30}, "extraConfig.shutdown_timeout needs"),
        ({"shutdown_timeout": "3 fortnights"}, "extraConfig.shutdown_timeout needs"),
        ('shutdown_timeout = "1m"', "extraConfig"),
    ],
)
def test_mistake_is_refused_by_name(helm, extra, cause):
    refusal = helm.refusal({"extraConfig": extra})
    assert cause in refusal and "s3cret" not in refusal, refusal
