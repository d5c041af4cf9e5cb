"""What the checkers of shared objects are told about the log."""

from typing import Any, NamedTuple

from paxos.state_machine._calls.sessions import Outcome


class AppliedCall(NamedTuple):
    """A command on shared objects that the log has applied. Retried duplicates are excluded."""

    name: str
    arguments: list[Any]
    outcome: Outcome
