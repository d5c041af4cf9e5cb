"""The alerts and the dashboard query only metrics that a node exports."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families

from docs.manual import blocks_of
from docs.pages import ROOT, code_in, tables
from runtime.event_loop import until, with_threads
from runtime.log_loopback import log_loopback
from runtime.metrics.test_health import BESIDE, get

DIRECTORY = ROOT / "deploy" / "prometheus"


def alerts() -> list[dict[str, Any]]:
    (group,) = yaml.safe_load((DIRECTORY / "alerts.yml").read_text())["groups"]
    return list(group["rules"])


def queries() -> list[str]:
    """All queries of the alerts and the dashboard."""
    board = json.loads((DIRECTORY / "dashboard.json").read_text())
    shown = [target["expr"] for panel in board["panels"] for target in panel["targets"]]
    return [rule["expr"] for rule in alerts()] + shown


@with_threads
async def test_alerts_and_dashboard_query_only_exported_metrics(tmp_path: Path) -> None:
    with log_loopback(tmp_path, "AB") as log:
        made = log.with_cluster(http=BESIDE)
        async with made.serving("AB") as servers:
            await until(lambda: "B" in servers["A"].round_trips)
            _, body = await get(made, "/metrics")
    exported = {s.name for each in text_string_to_metric_families(body) for s in each.samples}
    exported.add("paxos_certificate_end_timestamp_seconds")  # only with TLS
    exported |= {  # only with a class, as in `test_call_metrics`
        "paxos_calls_total",
        "paxos_call_failures_total",
        "paxos_call_duration_seconds_bucket",
    }
    asked = set(re.findall(r"\b(?:paxos|process)_\w+", " ".join(queries())))
    assert asked <= exported


def test_each_alert_is_explained() -> None:
    rows = tables("operate/monitoring.md")["Alerts"]
    assert [code_in(row[0])[0] for row in rows] == [rule["alert"] for rule in alerts()]


@pytest.fixture
def promtool() -> str:
    """The tool that comes with Prometheus."""
    found = shutil.which("promtool")
    if found is None:
        pytest.skip("there is no promtool: install Prometheus, for example Debian's package")
    return found


@pytest.mark.long
def test_prometheus_reads_all_queries(promtool: str, tmp_path: Path) -> None:
    rules = [
        {"record": f"query{number}", "expr": re.sub(r"\$__rate_interval", "5m", query)}
        for number, query in enumerate(queries())
    ]
    (tmp_path / "all.yml").write_text(yaml.safe_dump({"groups": [{"name": "all", "rules": rules}]}))
    files = [str(tmp_path / "all.yml"), str(DIRECTORY / "alerts.yml")]
    subprocess.run([promtool, "check", "rules", *files], check=True)


SERIES = {
    "PaxosNoLeader": ('paxos_has_leader{job="shop", instance="A"}', "1 0x20"),
    "PaxosNodeNotReady": ('paxos_node_ready{job="shop", instance="A"}', "1 0x20"),
    "PaxosManyLeaders": ('paxos_leader_changes_total{job="shop", instance="A"}', "1+1x20"),
    "PaxosDiverged": ('paxos_divergence{job="shop", side="A", differs_from="B, C"}', "1x20"),
    "PaxosFailedTimers": ('paxos_failed_timers{job="shop", instance="A"}', "0 1x20"),
    "PaxosCallsFail": (
        'paxos_call_failures_total{job="shop", kind="command", name="pay", reason="error"}',
        "0x10 1x10",
    ),
    "PaxosDroppedUses": ('paxos_dropped_uses_total{job="shop", instance="A"}', "0x10 1x10"),
    "PaxosDiskHangs": ('paxos_disk_hangs{job="shop", instance="A"}', "0 1x20"),
    "PaxosLowHeadroom": ('paxos_headroom_low{job="shop", instance="A"}', "0 1x20"),
    "PaxosNodeStuckStarting": ('paxos_node_starting{job="shop", instance="A"}', "1x20"),
    "PaxosLongQueue": ('paxos_queue_delay_seconds{job="shop", instance="A"}', "0 0.4x20"),
    "PaxosLongRoundTrip": (
        'paxos_peer_round_trip_seconds{job="shop", instance="A", peer="B"}',
        "0.001 0.8x20",
    ),
    "PaxosOverloaded": (
        'paxos_refused_calls_total{job="shop", instance="A", reason="overloaded"}',
        "0+100x20",
    ),
}
"""What a node in trouble exports each minute."""


@pytest.mark.long
def test_alerts_are_raised_for_a_node_in_trouble(promtool: str, tmp_path: Path) -> None:
    series = [{"series": name, "values": values} for name, values in SERIES.values()]
    down = [
        {"series": 'up{job="shop", instance="B"}', "values": "1 0x20"},
        {"series": 'paxos_members{job="shop", instance="B"}', "values": "3 _x20"},
    ]
    for used, limit in ("objects", "objects_limit"), ("memory_used", "memory_limit"):
        series.append({"series": f'paxos_{used}_bytes{{job="shop"}}', "values": "80x20"})
        series.append({"series": f'paxos_{limit}_bytes{{job="shop"}}', "values": "100x20"})
    expected = [
        {"expr": f'count(ALERTS{{alertname="{name}", alertstate="firing"}})', "eval_time": "20m"}
        | {"exp_samples": [{"labels": "{}", "value": 1}]}
        for name in (*SERIES, "PaxosNodeDown", "PaxosObjectsNearlyFull", "PaxosMemoryNearlyFull")
    ]
    test = {"interval": "1m", "input_series": series + down, "promql_expr_test": expected}
    whole = {"rule_files": [str(DIRECTORY / "alerts.yml")], "tests": [test]}
    (tmp_path / "test.yml").write_text(yaml.safe_dump(whole))
    subprocess.run([promtool, "test", "rules", str(tmp_path / "test.yml")], check=True)


@pytest.mark.long
def test_no_alert_fires_for_a_slow_start_a_burst_or_a_distant_peer(
    promtool: str, tmp_path: Path
) -> None:
    harmless = {
        'paxos_node_starting{job="shop"}': "1x3 0x20",
        'paxos_call_failures_total{job="shop", name="pay", reason="rejected"}': "0+5x20",
        'paxos_queue_delay_seconds{job="shop"}': "0x5 1 0x20",
        'paxos_peer_round_trip_seconds{job="shop", peer="B"}': "0.3x5 1 0.3x20",
    }
    series = [{"series": name, "values": values} for name, values in harmless.items()]
    ever_fired = {"expr": 'max_over_time(ALERTS{alertstate="firing"}[1h])', "eval_time": "20m"}
    ever_fired["exp_samples"] = []
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [ever_fired]}
    whole = {"rule_files": [str(DIRECTORY / "alerts.yml")], "tests": [test]}
    (tmp_path / "test.yml").write_text(yaml.safe_dump(whole))
    subprocess.run([promtool, "test", "rules", str(tmp_path / "test.yml")], check=True)


@pytest.mark.long
@pytest.mark.parametrize(
    ("gone", "expected"),
    [
        ("", []),
        ("C", ["PaxosMemberUnreachable"]),
        ("BC", ["PaxosMemberUnreachable"]),
        ("ABC", ["PaxosClusterMissing"]),
    ],
)
def test_an_alert_fires_for_members_that_service_discovery_has_dropped(
    gone: str, expected: list[str], promtool: str, tmp_path: Path
) -> None:
    series = []
    for node in "ABC":
        labels = f'job="shop", instance="{node}"'
        later = {f"up{{{labels}}}": 1, f"paxos_members{{{labels}}}": 1}
        for peer in "ABC".replace(node, ""):
            later[f'paxos_peer_connected{{{labels}, peer="{peer}"}}'] = int(peer not in gone)
        for name, value in later.items():
            rest = "stale" if node in gone else f"{value}x20"
            series.append({"series": name, "values": f"1x5 {rest}"})
    firing = {
        "expr": 'group by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": "20m",
        "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in expected],
    }
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [firing]}
    whole = {"rule_files": [str(DIRECTORY / "alerts.yml")], "tests": [test]}
    (tmp_path / "test.yml").write_text(yaml.safe_dump(whole))
    subprocess.run([promtool, "test", "rules", str(tmp_path / "test.yml")], check=True)


@pytest.mark.long
@pytest.mark.parametrize("is_ours", [True, False])
def test_a_target_that_has_never_answered_pages_only_if_it_has_the_label_of_the_guide(
    is_ours: bool, promtool: str, tmp_path: Path
) -> None:
    (settings,) = blocks_of(ROOT / "docs/operate/monitoring.md")["Prometheus"]
    (job,) = yaml.safe_load(settings)["scrape_configs"]
    (targets,) = job["static_configs"]
    labels = {"job": job["job_name"], "instance": targets["targets"][0]}
    if is_ours:
        labels |= targets["labels"]
    selector = ", ".join(f'{name}="{value}"' for name, value in labels.items())
    series = [{"series": f"up{{{selector}}}", "values": "0x20"}]
    firing = {
        "expr": 'group by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": "20m",
        "exp_samples": [{"labels": '{alertname="PaxosNodeDown"}', "value": 1}] if is_ours else [],
    }
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [firing]}
    whole = {"rule_files": [str(DIRECTORY / "alerts.yml")], "tests": [test]}
    (tmp_path / "test.yml").write_text(yaml.safe_dump(whole))
    subprocess.run([promtool, "test", "rules", str(tmp_path / "test.yml")], check=True)
