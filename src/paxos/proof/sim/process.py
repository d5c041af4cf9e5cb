"""The process of a simulated node: its service, its store and its pending disk work."""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Protocol, TypeAlias

from paxos._engine.events import AnyTask, JobDone
from paxos.log.slots import LogState
from paxos.node import DurableState
from paxos.proof.scenario.trace import Question, TraceEvent
from paxos.proof.sim._code_jobs import UserJob
from paxos.service import ClientService, Save

State: TypeAlias = DurableState[str] | LogState[bytes]
Work: TypeAlias = Save[State] | AnyTask


class Serving(ClientService[Any, Any], Protocol):
    """The interface through which the simulator drives a service."""

    @property
    def node(self) -> Any:
        """The node's current state, which is immutable."""
        ...


class Memory(Protocol):
    """The open store of a node, on its simulated disk."""

    @property
    def state(self) -> State:
        """The state on stable storage."""
        ...

    def perform(self, work: Any, /) -> Any:
        """Save a state or run a job. Raises `FaultError` if the disk fails."""
        ...

    def start(self, now: float, emit: Callable[[TraceEvent], object], /) -> Serving:
        """Start the node at time `now` on its own clock. `emit` receives its internal events."""
        ...


@dataclass(slots=True, eq=False)
class SimulatedProcess:
    """One lifetime of a node's process, from a start to the next crash."""

    machine: Serving
    works: deque[Work] = field(default_factory=deque[Work])
    """The queued disk work. The first item is in progress."""

    unreported: deque[JobDone] = field(default_factory=deque[JobDone])
    """Completed disk work, including saves, that has not been reported to the node yet."""

    code_jobs: dict[str, UserJob] = field(default_factory=dict[str, UserJob])
    """The jobs of the user's code that may still end, by thread."""

    asked_to_save_at: float | None = None
    """When the node requested its pending save, on its own clock. The save may have been queued
    behind other jobs.
    """

    connected: set[str] = field(default_factory=set[str])
    """The peers that are connected to this process."""

    questions: list[Question[Any]] = field(default_factory=list[Question[Any]])
    """The calls that have arrived on numbered connections. A call's number is its index."""

    has_begun: bool = False
    """Whether `SaveBegan` or `JobBegan` was emitted for the current disk work."""

    is_refused: bool = False
    """Whether a peer has rejected this process for having a stale data directory."""

    is_stopping: bool = False
    is_closed: bool = False
    """Whether the process accepts no more input, and is only finishing its disk work."""
