"""Each guard of a log's service is necessary: without it, a run violates the invariant it protects.

Each mutant drops one guard that a reader might think unnecessary. Some guards have only unit tests,
because they protect no invariant that a run can violate:

- Of two concurrent membership changes, one is refused. A run has only one administrator.
- A client that gives up while opening a session closes it. A leaked session violates nothing.
- A service applies backpressure when it has too many inputs. No run sends that many at once.
- Entries are kept for a node that fetches a snapshot. Otherwise it starts over until writes stop.
- A node saves its state before it installs its own snapshot. Otherwise it discards entries early,
  and lagging nodes have to fetch the snapshot.

These guards have no mutants here, because a violation needs several rare events to coincide:

- A query stops waiting for slots that were lost with their leader.
- A snapshot is installed with the newest state.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import pytest

from paxos._engine.calls.long_poll import Query
from paxos._engine.events import Client
from paxos._engine.log_service import LogService
from paxos._wire.rpc import Done, Submit
from paxos.log.events import LogEvent, Transfer
from paxos.messages import LeadershipLost
from paxos.proof.rules.breakage import Breakage
from paxos.proof.scenario.trace import Broke
from paxos.proof.sim.log.plan import LogSimOptions
from paxos.proof.sim.outcome import simulate
from sim.mutant_search import SEEDS, seeds_for

pytestmark = pytest.mark.long


class LetsClientsActivateVersions(LogService[Any]):
    """Proposes any request, even the activation of a version that no node supports."""

    def _submit(self, client: Client, call: Submit) -> None:
        self._propose(client, call)


class AnswersFromLocalState(LogService[Any]):
    """Treats every query as a stale read."""

    def _ask(self, query: Query) -> None:
        super()._ask(query._replace(is_stale=True))


class RefusesProposedCommands(LogService[Any]):
    """After losing leadership, reports commands as refused although they may still be chosen."""

    def _give_up_calls(self) -> None:
        self._admission.admit_all()  # so that `waiting` has all commands that were never proposed
        self._requests.give_up_all(self._not_leader, but=self._proposing.waiting)
        super()._give_up_calls()


class IgnoresLostLeadership(LogService[Any]):
    """Leaves its pending calls unanswered after losing leadership."""

    def _on_rare_event(self, event: LogEvent[bytes]) -> None:
        if not isinstance(event, LeadershipLost):
            super()._on_rare_event(event)


class AppliesDuringSnapshots(LogService[Any]):
    """Applies chosen entries while it takes a snapshot."""

    def __init__(self, *parts: Any, **limits: Any) -> None:
        super().__init__(*parts, **limits)
        self._requests.hold = lambda: None  # type: ignore[method-assign] # the dropped guard


class DefersLeadershipTransfer(LogService[Any]):
    """Starts a transfer only in the next `ready`, when it may no longer be the leader."""

    def _transfer(self, client: Client, number: int, node_id: str) -> None:
        if node_id in self.node.log.voters:
            self._out.orders.append(Transfer(node_id))  # type: ignore[arg-type] # the dropped guard
            self._reply(client, Done(number))
        else:
            super()._transfer(client, number, node_id)


@dataclass(frozen=True)
class Case:
    """A mutant, and the violation that counts as catching it."""

    mutant: type[Any]
    invariant: str
    error: str = ""
    """For a guard that keeps a node running, part of the error that stops the node without it."""

    def is_caught_by(self, broken: Broke) -> bool:
        if broken.invariant != self.invariant:
            return False
        if broken.invariant == "no-surprise":  # any crash violates it, even of an outdated mutant
            return bool(self.error) and self.error in broken.sentence
        return True


CASES = [
    Case(AnswersFromLocalState, "reads-are-fresh"),
    Case(RefusesProposedCommands, "refused-is-refused"),
    Case(IgnoresLostLeadership, "calls-are-answered"),
    Case(LetsClientsActivateVersions, "no-surprise", error="OutdatedError"),
    Case(AppliesDuringSnapshots, "no-surprise", error="a snapshot is being taken"),
    Case(
        DefersLeadershipTransfer,
        "no-surprise",
        error="cannot transfer leadership",
    ),
]


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.mutant.__name__)
def test_a_mutant_violates_the_invariant_that_its_guard_protects(case: Case) -> None:
    mutants = Breakage((case.mutant,))
    others: dict[str, int] = {}
    for seed in seeds_for(case.invariant):
        broken = simulate(seed, LogSimOptions(), mutants=mutants).broken
        if broken is None:
            continue
        if case.is_caught_by(broken):
            return
        others.setdefault(broken.invariant, seed)
    pytest.fail(f"no seed in {SEEDS} catches it. The first seeds of other violations: {others}")
