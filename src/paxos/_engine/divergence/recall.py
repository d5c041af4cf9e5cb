"""Lets a client compare a node's log with what it has seen: see `client.memory`."""

from typing import Any

from paxos._engine.divergence.comparison import DIGEST_BYTES
from paxos._engine.divergence.monitor import Monitor
from paxos._wire.rpc import Position, Recall, Recalled
from paxos.state_machine._calls.combined import own_machine
from paxos.state_machine._classes.absent import ONLY_OBJECTS
from paxos.state_machine._classes.application import StateMachine, name_of
from paxos.state_machine._classes.key_values import KeyValues
from paxos.state_machine._once.recorded import recorded_of
from paxos.state_machine._once.switch import is_own_active
from paxos.state_machine._replica.replica import Replica


def position_of(replica: Replica[Any]) -> Position:
    """Return how far a replica has applied the log."""
    return Position(replica.applied_below, replica.digest[:DIGEST_BYTES])


def recall(call: Recall, replica: Replica[Any], monitor: Monitor) -> Recalled:
    """Reply with the digest at an earlier position, if another digest would prove another log.

    A digest also covers results. Those can differ within one log if each node runs the user's code.
    """
    history = monitor.history
    may_differ = monitor.has_findings or _runs_users_commands(replica.machine)
    is_telling = call.applied_below in history.slots and not may_differ
    digest = history[call.applied_below] if is_telling else b""
    return Recalled(call.number, position_of(replica), digest)


def _runs_users_commands(machine: StateMachine) -> bool:
    own = own_machine(machine)
    is_builtin = type(own) is KeyValues or name_of(own) == ONLY_OBJECTS
    return not is_builtin and is_own_active(machine) and recorded_of(machine) is None
