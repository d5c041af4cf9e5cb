"""Each guard of a node's service is necessary: without it, the simulator finds a failing run.

Each class drops one guard that was once missing, or that a reader might think unnecessary. Some
guards have only unit tests, because no run can show that they are missing:

- Of two concurrent membership changes, one is refused. A run has only one administrator.
- A client that gives up while opening a session closes it. A leaked session violates nothing.
- A service applies backpressure when it has too many inputs. No run sends that many at once.
- Entries are kept for a node that fetches a snapshot. Otherwise it starts over until writes stop.

The first seeds did not reveal the following, which need several rare events to coincide:

- Two runs of a node number their reads differently.
- A query stops waiting for slots that were lost with their leader.
- A snapshot is installed with the newest state.
"""

from __future__ import annotations

from typing import Any

import pytest

from paxos.engine.events import Client
from paxos.engine.log_service import Service
from paxos.engine.requests import Query
from paxos.engine.rpc import AskForTransfer, Done, Submit
from paxos.log.events import LogEvent, Transfer
from paxos.messages import LeadershipLost
from paxos.proof.rules.breakage import Breakage
from paxos.proof.rules.members import AcceptsStalePeers
from paxos.proof.sim.log.plan import LogSimOptions
from paxos.proof.sim.outcome import simulate
from paxos.store.archive import Archive

pytestmark = pytest.mark.long

SEEDS = 1000


class LetsClientsActivateVersions(Service[Any]):
    """Any client can put the activation of a version into the log."""

    def _submit(self, client: Client, call: Submit) -> None:
        self._propose(client, call)


class AnswersQueriesAtOnce(Service[Any]):
    """A query is answered from the state as it is."""

    def _ask(self, query: Query, *, is_stale: bool) -> None:
        super()._ask(query, is_stale=True)


class SaysThatNothingWasDone(Service[Any]):
    """After leadership is lost, proposed commands are reported as refused."""

    def _give_up_calls(self) -> None:
        if self._lost_leadership:
            self._requests.give_up_all(self._not_leader, but=self._proposing.waiting)
        super()._give_up_calls()


class KeepsCallsOfItsLeadership(Service[Any]):
    """Calls keep waiting after leadership is lost, and never free their capacity."""

    def _on_rare_event(self, event: LogEvent[bytes]) -> None:
        if not isinstance(event, LeadershipLost):
            super()._on_rare_event(event)


class AppliesDuringSnapshots(Service[Any]):
    """Entries chosen during a snapshot are applied immediately."""

    def __init__(self, *parts: Any, **limits: Any) -> None:
        super().__init__(*parts, **limits)
        self._requests.hold = lambda: None  # type: ignore[method-assign] - the mutant


class InstallsBeforeItSaves(Archive):
    """A snapshot is installed before the store knows that its slots are chosen."""

    def finish(self, *parts: Any) -> None:
        self.store.save = lambda state: None  # type: ignore[method-assign] - the mutant
        super().finish(*parts)
        del self.store.save


class HandsOverWhenItLeadsNoMore(Service[Any]):
    """A transfer waits for the next `ready`, and by then this node may have been deposed."""

    def _called(self, client: Client, call: Any) -> None:
        if isinstance(call, AskForTransfer) and self.leads:
            self._out.orders.append(Transfer(call.node_id))  # type: ignore[arg-type] - the mutant
            self._reply(client, Done(call.number))
        else:
            super()._called(client, call)


MUTANTS = [
    AcceptsStalePeers,
    LetsClientsActivateVersions,
    AnswersQueriesAtOnce,
    SaysThatNothingWasDone,
    KeepsCallsOfItsLeadership,
    AppliesDuringSnapshots,
    InstallsBeforeItSaves,
    HandsOverWhenItLeadsNoMore,
]


@pytest.mark.parametrize("mutant", MUTANTS)
def test_each_service_mutant_is_detected(mutant: type[Any]) -> None:
    broken = Breakage((mutant,))
    assert any(simulate(seed, LogSimOptions(), mutants=broken).broken for seed in range(SEEDS))
