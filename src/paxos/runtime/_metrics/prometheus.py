"""A node's Prometheus metrics. Requires prometheus-client.

Values are read at scrape time. Names follow the Prometheus conventions.
"""

import asyncio
import math
import shutil
from collections.abc import Iterator
from pathlib import Path

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from paxos._engine.reports.stats import Durations
from paxos._wire.rpc import Declined, NotLeader, Overloaded, Unclear
from paxos.runtime._config.tls import first_expiry
from paxos.runtime._driver.disk_thread import off_the_loop
from paxos.runtime._message_network.network import MessageEndpoint
from paxos.runtime._metrics.node_metrics import MonitoredServer, Monitors
from paxos.runtime._metrics.queue_lengths import QueueLengths, longest_queues
from paxos.runtime._process.background_output import dropped_lines
from paxos.state_machine._calls.combined import Combined, TimerCounts
from paxos.state_machine._calls.journals import incidents_of
from paxos.state_machine._types.versions import version_text

DISK_TIMEOUT = 0.5
"""Seconds to wait for the disk usage. If the disk hangs, its two metrics are omitted."""

REFUSALS = {
    "declined": Declined,
    "not_leader": NotLeader,
    "overloaded": Overloaded,
    "unclear": Unclear,
}
"""Replies to requests that were rejected or have an unknown outcome, by label."""


class Metrics(Collector):
    """Publishes the metrics of one node in a private registry."""

    def __init__(self, server: MonitoredServer, monitors: Monitors, data_dir: Path) -> None:
        self._server = server
        self._monitors = monitors
        self._disk = _DiskSize(data_dir)
        self._queues = QueueLengths({}, omitted=0)
        self._registry = CollectorRegistry()
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    async def page(self, accept: str) -> tuple[str, bytes]:
        """Return the content type and body of `/metrics`, given the request's `Accept` header."""
        await self._disk.refresh()
        self._queues = await longest_queues(self._server.replica)
        return _encode(self._registry, accept)

    @staticmethod
    def page_while_starting(accept: str) -> tuple[str, bytes]:
        """Return `/metrics` for a node that waits for the other initial members.

        Without any metric, an alert could not tell that the target is a node at all.
        """
        registry = CollectorRegistry()
        registry.register(_Starting())
        ProcessCollector(registry=registry)
        return _encode(registry, accept)

    def describe(self) -> Iterator[Metric]:
        """Return nothing, so that registration does not trigger a collection."""
        return iter(())

    def collect(self) -> Iterator[Metric]:
        """Read all metrics."""
        yield from self._leadership()
        yield from self._progress()
        yield from self._divergence()
        yield from self._load()
        yield from self._network()
        yield from self._calls()
        yield from self._queue_lengths()
        yield from self._timers()
        yield from self._drops()
        yield from self._durations()
        yield from self._resources()
        yield from self._memory()
        yield from self._headroom()
        yield from self._server.application_metrics()

    def _leadership(self) -> Iterator[Metric]:
        server = self._server
        status = server.status()
        node_info = GaugeMetricFamily(
            "paxos_node_info",
            "The node's ID, cluster and command version.",
            labels=("cluster", "node", "version"),
        )
        labels = (server.identity.cluster, status.node_id, version_text(status.version))
        node_info.add_metric(labels, value=1)  # by convention, an info metric is always 1
        yield node_info
        yield from _lifecycle(is_starting=False, is_ready=not server.not_ready_reason())
        yield _gauge("paxos_leads", "Whether this node is the leader.", status.leads)
        has_leader = status.leads or bool(status.leader)
        yield _gauge("paxos_has_leader", "Whether this node knows of a leader.", has_leader)
        yield CounterMetricFamily(
            "paxos_leader_changes",
            "The number of leader changes that this node has seen.",
            value=server.stats.leaders,
        )
        yield _gauge("paxos_members", "The number of cluster members.", len(status.members))
        peers = GaugeMetricFamily(
            "paxos_peer_connected", "Whether this node is connected to the peer.", labels=("peer",)
        )
        for peer, is_connected in server.world.peers.connected.items():
            peers.add_metric((peer,), is_connected)
        yield peers

    def _progress(self) -> Iterator[Metric]:
        server = self._server
        status = server.status()
        yield _gauge("paxos_chosen_slots", "Slots known to be chosen.", status.chosen_below)
        yield _gauge("paxos_applied_slots", "Slots applied.", status.applied_below)
        lag = max(0, server.stats.reports.chosen_below - status.applied_below)
        yield _gauge(
            "paxos_lag_slots", "Slots that the leader reports chosen, not yet applied.", lag
        )
        yield CounterMetricFamily(
            "paxos_commands",
            "Chosen commands, including internal ones.",
            value=server.stats.commands,
        )
        refused = CounterMetricFamily(
            "paxos_refused_calls",
            "Client requests that were rejected or have an unknown outcome.",
            labels=("reason",),
        )
        for reason, reply_type in REFUSALS.items():
            refused.add_metric((reason,), server.world.replies[reply_type])
        yield refused

    def _divergence(self) -> Iterator[Metric]:
        monitor = self._monitors.divergence
        divergence = monitor.divergence
        replay = monitor.replay.difference
        gauge = GaugeMetricFamily(
            "paxos_divergence",
            "1 for each difference that this node has found, or a single 0.",
            labels=("side", "differs_from", "difference"),
        )
        if divergence is not None:
            sides = (", ".join(divergence.own_side), ", ".join(divergence.other_side))
            gauge.add_metric((*sides, str(divergence.difference)), value=1)
        if replay is not None:
            gauge.add_metric((self._server.identity.node_id, "its first run", str(replay)), value=1)
        if not gauge.samples:
            gauge.add_metric((), value=0)
        yield gauge

    def _load(self) -> Iterator[Metric]:
        server = self._server
        yield _gauge(
            "paxos_queue_delay_seconds",
            "How long the oldest queued call has waited.",
            server.queue_delay,
        )
        yield _gauge(
            "paxos_election_timeout_seconds",
            "The election timeout, as adapted to the network.",
            server.node.heartbeats.timeout,
        )
        round_trips = GaugeMetricFamily(
            "paxos_peer_round_trip_seconds", "The latest round trip to the peer.", labels=("peer",)
        )
        for peer, seconds in server.round_trips.items():
            round_trips.add_metric((peer,), seconds)
        yield round_trips

    def _network(self) -> Iterator[Metric]:
        network = self._server.world.peers.network
        if not isinstance(network, MessageEndpoint):
            return
        failures = network.failures
        yield CounterMetricFamily(
            "paxos_network_failed_sends",
            "Calls of a MessageNetwork's `send` that have raised an exception.",
            value=failures.failed_sends,
        )
        stalls = CounterMetricFamily(
            "paxos_network_stalls",
            "Connections that could not get their next message through, by the error of `send`.",
            labels=("error",),
        )
        for error, count in {"none": 0, **failures.stalls}.items():
            stalls.add_metric((error,), count)
        yield stalls

    def _calls(self) -> Iterator[Metric]:
        labels = ("kind", "name")
        calls = CounterMetricFamily(
            "paxos_calls", "Runs of a command or query of your class.", labels=labels
        )
        failures = CounterMetricFamily(
            "paxos_call_failures", "Those that have failed.", labels=(*labels, "reason")
        )
        durations = HistogramMetricFamily(
            "paxos_call_duration_seconds", "Time that one run takes.", labels=labels
        )
        requests = self._monitors.controls.requests
        for kind, stats in ("command", requests.command_stats), ("query", requests.query_stats):
            for name, method in stats.by_name.items():
                calls.add_metric((kind, name), method.durations.count)
                failures.add_metric((kind, name, "rejected"), method.rejections)
                failures.add_metric((kind, name, "error"), method.errors)
                if method.durations.count:
                    buckets = _buckets_of(method.durations)
                    durations.add_metric((kind, name), buckets, method.durations.total)
        yield from (calls, failures, durations)

    def _queue_lengths(self) -> Iterator[Metric]:
        jobs = GaugeMetricFamily(
            "paxos_queue_jobs", "The jobs in a shared queue.", labels=("queue", "state")
        )
        for queue, counts in self._queues.jobs.items():
            for state, count in counts.items():
                jobs.add_metric((queue, state), count)
        yield jobs
        yield _gauge(
            "paxos_queues_omitted", "Queues that paxos_queue_jobs leaves out.", self._queues.omitted
        )

    def _timers(self) -> Iterator[Metric]:
        server = self._server
        machine: object = server.replica.machine
        counts = machine.timer_counts() if isinstance(machine, Combined) else TimerCounts(0, 0)
        yield _gauge("paxos_timers", "Pending timers of your state machine.", counts.pending)
        yield CounterMetricFamily(
            "paxos_timer_failures", "Commands of timers that have failed.", value=counts.failed
        )
        kept = machine.count_kept_timers() if isinstance(machine, Combined) else 0
        yield _gauge("paxos_failed_timers", "Timers that wait for a retry after a bug.", kept)

    def _drops(self) -> Iterator[Metric]:
        server = self._server
        drops = incidents_of(server.replica.machine).drops
        yield CounterMetricFamily(
            "paxos_dropped_uses", "Fields, timers and jobs set before their activation.", drops
        )

    def _durations(self) -> Iterator[Metric]:
        stats = self._server.stats
        yield _histogram(
            "paxos_disk_sync_duration_seconds",
            "Time to save votes and promises.",
            stats.saves,
        )
        yield _histogram(
            "paxos_commit_duration_seconds",
            "Time until commands are chosen, on the leader.",
            stats.commits,
        )
        yield _histogram(
            "paxos_heartbeat_duration_seconds",
            "Time until a member answers a heartbeat.",
            stats.heartbeats,
        )

    def _memory(self) -> Iterator[Metric]:
        memory = self._monitors.memory.report()
        yield _gauge("paxos_memory_used_bytes", "Memory of the process.", memory.used_bytes)
        yield _gauge(
            "paxos_memory_limit_bytes", "Memory that the process may use.", memory.limit_bytes
        )
        yield _gauge("paxos_objects_bytes", "Estimated memory of objects.", memory.objects_bytes)
        yield _gauge(
            "paxos_objects_limit_bytes",
            "Memory that objects may take. 0 if there is no limit.",
            memory.objects_limit_bytes,
        )
        largest = GaugeMetricFamily(
            "paxos_largest_object_bytes", "Estimated memory of a large object.", labels=("object",)
        )
        for name, size in memory.largest_objects.items():
            largest.add_metric((name,), size)
        yield largest

    def _headroom(self) -> Iterator[Metric]:
        headroom = self._monitors.memory.headroom
        room = GaugeMetricFamily(
            "paxos_headroom_bytes", "By how much the state may still grow.", labels=("resource",)
        )
        if headroom is not None:
            for resource, size in headroom.room.items():
                room.add_metric((resource,), size)
        yield room
        is_low = headroom is not None and bool(headroom.low)
        yield _gauge("paxos_headroom_low", "Whether memory or disk space is running out.", is_low)

    def _resources(self) -> Iterator[Metric]:
        server = self._server
        hangs = server.node.heartbeats.persist_due <= server.world.now()
        yield _gauge("paxos_disk_hangs", "Whether a sync is too slow for this node to lead.", hangs)
        yield CounterMetricFamily(
            "paxos_dropped_log_lines",
            "Lines of output that could not be written in time.",
            value=dropped_lines(),
        )
        if self._disk.usage is not None:
            size, free = self._disk.usage
            yield _gauge("paxos_disk_size_bytes", "Size of the node's disk.", size)
            yield _gauge("paxos_disk_free_bytes", "Bytes free on the node's disk.", free)
        if server.world.tls is not None:
            yield _gauge(
                "paxos_certificate_end_timestamp_seconds",
                "When the node's first certificate expires. 0 if one has expired.",
                first_expiry(server.world.tls),
            )


class _Starting(Collector):
    """The metrics of a node that has no server yet."""

    def collect(self) -> Iterator[Metric]:
        """Read all metrics."""
        return _lifecycle(is_starting=True, is_ready=False)


def _encode(registry: CollectorRegistry, accept: str) -> tuple[str, bytes]:
    encode, content_type = choose_encoder(accept)
    return content_type, encode(registry)


def _lifecycle(*, is_starting: bool, is_ready: bool) -> Iterator[Metric]:
    yield _gauge(
        "paxos_node_starting",
        "Whether the node is waiting for the other initial members.",
        is_starting,
    )
    yield _gauge("paxos_node_ready", "Whether /readyz returns 200.", is_ready)


def _gauge(name: str, text: str, value: float) -> Metric:
    return GaugeMetricFamily(name, text, value=value)


def _histogram(name: str, text: str, durations: Durations) -> Metric:
    buckets = _buckets_of(durations)
    return HistogramMetricFamily(name, text, buckets=buckets, sum_value=durations.total)


def _buckets_of(durations: Durations) -> list[tuple[str, float]]:
    buckets: list[tuple[str, float]] = []
    for bound, count in durations.up_to():
        label = "+Inf" if bound == math.inf else f"{bound:g}"
        buckets.append((label, count))
    return buckets


class _DiskSize:
    """The size and free space of a node's disk. Querying them may hang."""

    def __init__(self, data_dir: Path) -> None:
        self.usage: tuple[int, int] | None = None
        """The total and free space in bytes, or None if the disk is not responding."""

        self._data_dir = data_dir
        self._refreshing: asyncio.Task[None] | None = None

    async def refresh(self) -> None:
        """Query the disk again, unless the previous query is still hanging."""
        if self._refreshing is None or self._refreshing.done():
            self._refreshing = asyncio.create_task(self._refresh())
        done, _ = await asyncio.wait([self._refreshing], timeout=DISK_TIMEOUT)
        if not done:
            self.usage = None

    async def _refresh(self) -> None:
        try:
            size, _, free = await off_the_loop(lambda: shutil.disk_usage(self._data_dir))
        except OSError:
            self.usage = None
        else:
            self.usage = size, free
