"""Explore a log within bounds: `explore_log` and its result."""

from __future__ import annotations

from paxos.immutable import Immutable
from paxos.messages import Nack
from paxos.proof.scenario.commands import Deliver, Persist, Restart
from paxos.proof.verify.counterexample import actions_to
from paxos.proof.verify.explore import Explored, SearchPlan, run
from paxos.proof.verify.log_bounds import LogBounds
from paxos.proof.verify.log_model import LogModel
from paxos.proof.verify.model import Action
from paxos.proof.verify.verdicts import Violation


class LogCounterexample(Immutable):
    """A shortest path to a violation in a log."""

    actions: tuple[Action, ...]
    violation: Violation

    @property
    def steps(self) -> int:
        """How many steps the path has."""
        return len(self.actions)

    @property
    def text(self) -> str:
        """The steps, one per line, followed by the violation."""
        lines = [f"{at:3}  {text_of_action(action)}" for at, action in enumerate(self.actions, 1)]
        return "\n".join([*lines, f"BROKEN {self.violation.invariant}: {self.violation.sentence}"])


class LogResult(Explored[LogBounds, LogCounterexample]):
    """The result of `explore_log`."""


def explore_log(bounds: LogBounds, plan: SearchPlan | None = None) -> LogResult:
    """Visit every state of a log within the bounds, or stop at the first violation."""
    search = run(lambda: LogModel(bounds), plan or SearchPlan())
    if search.broken is None:
        return LogResult.by(search)
    actions, violation = actions_to(search, search.broken)
    return LogResult.by(search, counterexample=LogCounterexample(tuple(actions), violation))


def text_of_action(action: Action) -> str:
    """Return a step as a sentence."""
    match action:
        case Deliver(envelope):
            message: object = envelope.message
            if isinstance(message, Nack):
                message = f"nack {message.id}: promised {message.promised}"
            return f"{envelope.sender.node_id} -> {envelope.recipient}: {message}"
        case Persist(node_id):
            return f"{node_id}'s persist is done"
        case Restart(node_id):
            return f"{node_id} starts again"
        case _:
            return str(action)
