"""Functions that `paxos.state_machine.replica` had in 0.8.0."""

from typing import Any

from paxos.state_machine._composite import Fired
from paxos.state_machine.executor import ReplicaObserver
from paxos.state_machine.replica import Replica, executor_of


def observer_of(replica: Replica[Any]) -> ReplicaObserver | None:
    """Return the observer of a replica, if it has one."""
    return executor_of(replica).observer


def set_observer(replica: Replica[Any], observer: ReplicaObserver) -> None:
    """Replace the observer of a replica."""
    executor_of(replica).observer = observer


def fired_timers(replica: Replica[Any]) -> list[Fired]:
    """Return the timers that ran at the end of the latest entry with commands."""
    return executor_of(replica).fired
