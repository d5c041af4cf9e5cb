"""What monitoring reads from a node, and what it reports to `paxos status`."""

from typing import Any, NamedTuple, Protocol

lazy from prometheus_client import Metric

from paxos._engine.divergence.monitor import Monitor
from paxos._engine.log_service import Controls
from paxos._engine.reports.stats import Stats
from paxos._wire import rpc
from paxos._wire.reports import ClassReport, Load, NodeMetrics
from paxos.log.log_node import LogNode
from paxos.messages import Identity
from paxos.runtime._capacity.memory_monitor import MemoryMonitor
from paxos.runtime._capacity.memory_report import describe_shortage
from paxos.runtime._config.tls import first_expiry
from paxos.runtime._driver.loop import AsyncioWorld
from paxos.runtime._metrics.readiness import reason_to_report
from paxos.state_machine._calls.combined import own_machine
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._replica.replica import Replica
from paxos.state_machine._trust import Doubt


class MonitoredServer(Protocol):
    """What metrics and health checks read from a `LogServer`."""

    identity: Identity

    @property
    def world(self) -> AsyncioWorld[Any, Any]: ...
    @property
    def node(self) -> LogNode[bytes]: ...
    @property
    def replica(self) -> Replica[StateMachine]: ...
    @property
    def stats(self) -> Stats: ...
    @property
    def queue_delay(self) -> float: ...
    @property
    def round_trips(self) -> dict[str, float]: ...
    def status(self) -> rpc.LogStatus: ...
    def not_ready_reason(self) -> str: ...
    def application_metrics(self) -> list[Metric]: ...


class Monitors(NamedTuple):
    """What metrics need from a node, but applications do not."""

    memory: MemoryMonitor
    divergence: Monitor
    controls: Controls


def metrics_of(
    server: MonitoredServer, monitors: Monitors, user_class: ClassReport, ids: dict[str, float]
) -> NodeMetrics:
    """Return what a node reports about itself."""
    log = server.node.log
    start, newest = log.configurations.steps[-1]
    tls = server.world.tls
    headroom = monitors.memory.headroom
    pipeline = monitors.controls.pipeline
    load = Load(
        queue_delay_seconds=server.queue_delay,
        refusals=server.world.replies[rpc.Overloaded],
        election_timeout_seconds=server.node.heartbeats.timeout,
        round_trip_seconds=server.round_trips,
    )
    return NodeMetrics(
        load=load,
        memory=monitors.memory.report(),
        user_class=user_class,
        commands=server.stats.commands,
        saves=server.stats.saves.count,
        save_seconds=server.stats.saves.total,
        certificate_end=None if tls is None else float(first_expiry(tls)),
        headroom=None if headroom is None else headroom.room,
        shortage=describe_shortage(headroom) if headroom is not None and headroom.low else "",
        has_saved_members=log.slots.first >= start,  # slots leave memory once saved
        members_needed=len(newest.members) - newest.quorums.phase1 + 1,
        has_findings=monitors.divergence.has_findings,
        migration=None if pipeline is None else pipeline.running_migration(server.world.now()),
        has_lost_directory=Doubt.NO_DIRECTORY in monitors.controls.requests.trust.doubts,
        not_ready_reason=reason_to_report(server.not_ready_reason),
        ids=ids,
        class_name=_class_name(server.replica.machine),
        unreadable=monitors.controls.fitness.problem,
    )


def _class_name(machine: StateMachine) -> str:
    cls = type(own_machine(machine))
    return "" if cls.__module__.startswith("paxos.") else cls.__name__
