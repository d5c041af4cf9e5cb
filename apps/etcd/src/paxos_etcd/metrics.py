"""Prometheus metrics under etcd's names, so that its dashboards and alerts keep working."""

import math
from collections.abc import Iterator
from typing import Any

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.exposition import generate_latest
from prometheus_client.registry import Collector

from paxos_etcd.api import Api, Kind
from paxos_etcd.errors import Code
from paxos_etcd.maintenance import CLUSTER_VERSION, ETCD_VERSION

CONTENT_TYPE = b"text/plain; version=0.0.4; charset=utf-8"
GRPC_LABELS = ("grpc_service", "grpc_method", "grpc_type")
GRPC_TYPES = {Kind.SERVER_STREAM: "server_stream", Kind.BIDI_STREAM: "bidi_stream"}


class Metrics(Collector):
    """The metrics of one node. They are read at scrape time."""

    def __init__(self, api: Api) -> None:
        self._api = api
        self._node = api.node
        self._registry = CollectorRegistry()
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def page(self) -> tuple[bytes, bytes]:
        """Return the content type and the body of `/metrics`."""
        return CONTENT_TYPE, generate_latest(self._registry)

    def collect(self) -> Iterator[Metric]:
        """Read all metrics."""
        yield from self._server()
        yield from self._store()
        yield from self._calls()

    def _server(self) -> Iterator[Metric]:
        node = self._node
        status = node.server.status()
        stats = node.server.stats
        yield _info("etcd_server_version", "server_version", ETCD_VERSION)
        major_minor, _, _ = CLUSTER_VERSION.rpartition(".")
        yield _info("etcd_cluster_version", "cluster_version", major_minor)
        yield _info("etcd_server_id", "server_id", f"{node.member_id:x}")
        gauges = [
            ("has_leader", "Whether this node knows of a leader.", bool(status.leader)),
            ("is_leader", "Whether this node is the leader.", status.leads),
            ("proposals_committed_total", "Slots known to be chosen.", status.chosen_below),
            ("proposals_applied_total", "Slots applied.", status.applied_below),
            ("proposals_pending", "Writes through this node in progress.", node.sessions.pending),
            ("quota_backend_bytes", "The quota.", node.limits.quota_bytes),
        ]
        for name, description, value in gauges:
            yield GaugeMetricFamily(f"etcd_server_{name}", description, value)
        counters = [
            ("leader_changes_seen", "Leader changes that this node has seen.", stats.leaders),
            ("proposals_failed", "Writes that timed out or were shed.", node.sessions.failed),
        ]
        for name, description, value in counters:
            yield CounterMetricFamily(f"etcd_server_{name}", description, value)
        yield _histogram("etcd_disk_wal_fsync_duration_seconds", "Time to save votes.", stats.saves)
        yield _histogram(
            "etcd_network_peer_round_trip_time_seconds",
            "Time until a member answers a heartbeat.",
            stats.heartbeats,
        )

    def _store(self) -> Iterator[Metric]:
        store = self._node.store
        watchers = self._node.hub.watchers
        gauges = [
            ("mvcc_db_total_size_in_bytes", "Keys, history and leases.", store.size),
            ("mvcc_db_total_size_in_use_in_bytes", "Keys, history and leases.", store.size),
            ("debugging_mvcc_keys_total", "The number of keys.", store.keys.live_count),
            ("debugging_mvcc_current_revision", "The current revision.", store.state.revision),
            ("debugging_mvcc_compact_revision", "The last compaction.", store.state.compacted),
            ("debugging_mvcc_watcher_total", "The watchers on this node.", len(watchers)),
        ]
        for name, text, value in gauges:
            yield GaugeMetricFamily(f"etcd_{name}", text, value)

    def _calls(self) -> Iterator[Metric]:
        """As in etcd, the calls of the JSON gateway count as gRPC calls."""
        api = self._api
        started = CounterMetricFamily("grpc_server_started", "Calls started.", labels=GRPC_LABELS)
        for path in api.by_grpc_path:
            started.add_metric(self._labels(path), api.started[path])
        yield started
        labels = (*GRPC_LABELS, "grpc_code")
        handled = CounterMetricFamily("grpc_server_handled", "Calls completed.", labels=labels)
        # A series that starts at zero lets `rate` see the first call.
        series = {(path, Code.OK) for path in api.by_grpc_path}
        series.update(api.handled)
        for path, code in sorted(series):
            code_name = "OK" if code is Code.OK else code.name.title().replace("_", "")
            handled.add_metric((*self._labels(path), code_name), api.handled[path, code])
        yield handled

    def _labels(self, path: str) -> tuple[str, str, str]:
        _, service, method = path.split("/")
        kind = self._api.by_grpc_path[path].kind
        return service, method, GRPC_TYPES.get(kind, "unary")


def _info(name: str, label: str, value: str) -> Metric:
    metric = GaugeMetricFamily(name, f"Always 1. See the label {label}.", labels=(label,))
    metric.add_metric((value,), 1)
    return metric


def _histogram(name: str, text: str, durations: Any) -> Metric:
    buckets: list[tuple[str, float]] = []
    for bound, count in durations.up_to():
        label = "+Inf" if bound == math.inf else f"{bound:g}"
        buckets.append((label, count))
    return HistogramMetricFamily(name, text, buckets=buckets, sum_value=durations.total)
