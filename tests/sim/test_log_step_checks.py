"""The per-step checks report a bug before any client can see it."""

from collections import Counter
from itertools import count

import pytest
from msgspec.structs import replace

from paxos._engine.client.operations import PendingOperation
from paxos._engine.log_service import LogService
from paxos._wire.rpc import AskForMembers, Done, Submit
from paxos.log.events import MembersChanged, Removed
from paxos.log.log import Log
from paxos.proof.histories.history import Event
from paxos.proof.rules.breakage import Breakage
from paxos.proof.rules.reads import IgnoresClockDrift
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.log.histories import Histories
from paxos.state_machine._replica.replica import Replica
from sim.test_log_identity import played


class CountsAnyVote(Log[bytes]):
    def _receive_accepted(self, sender, vote):
        return super()._receive_accepted(sender, replace(vote, id=self.ballot))


class NumbersReadsFromZero(LogService):
    def __init__(self, *parts, **limits):
        super().__init__(*parts, **limits)
        self._reads._numbers = count()


class AcknowledgesChangesAtOnce(LogService):
    def _called(self, client, call):
        if isinstance(call, AskForMembers):
            self._reply(client, Done(call.number))
        else:
            super()._called(client, call)


class RefusesChosenChanges(LogService):
    def _on_rare_event(self, event):
        if isinstance(event, MembersChanged):
            self._members.answer(event.configuration, self._not_leader)
        super()._on_rare_event(event)


class KeepsOldMembers(Replica):
    def _change(self, slot, change):
        pass


READ = "ask B get k; run 0.1"
CHANGE = "ask A members A B; run 0.1"

CASES = [
    (CountsAnyVote, "ask A put k v", {}, "would announce"),
    (NumbersReadsFromZero, f"{READ}; crash B; restart B; run 0.1; {READ}", {}, "reuses"),
    (IgnoresClockDrift, f"run 0.5; {READ}", {"lease": 0.1}, "after its read lease ends"),
    (AcknowledgesChangesAtOnce, CHANGE, {}, "not chosen"),
    (RefusesChosenChanges, CHANGE, {}, "was refused"),
    (KeepsOldMembers, f"ask A put k v; {CHANGE}", {"snapshot": 2, "window": 2}, "wrong members"),
]


@pytest.mark.parametrize(("mutant", "lines", "options", "words"), CASES)
def test_a_faulty_step_is_reported(mutant, lines, options, words):
    assert played(lines, **options).broken == []
    assert words in played(lines, mutants=Breakage((mutant,)), **options).broken[0].sentence


def test_two_starts_at_the_same_instant_number_their_reads_differently():
    player = played("crash B; restart B")
    first = next(player.servers["B"].machine._reads._numbers)
    player.perform("crash B")
    player.perform("restart B")
    assert next(player.servers["B"].machine._reads._numbers) != first


def test_a_slow_replica_leaves_chosen_entries_for_its_next_tick():
    service = played("ask A put k 1; ask A put k 2; run", work=0.005).servers["A"].machine
    assert service.replica.applied_below < service.node.log.chosen_below


@pytest.mark.parametrize(("executions", "violations"), [(1, 0), (2, 1)])
def test_a_command_may_run_only_as_often_as_it_was_invoked(executions, violations):
    histories = Histories()
    operation = PendingOperation(Submit(0, b""), b"put")
    histories.invoke("kv", Event("0", "invoke", "put", "k", "v"), operation)
    verdicts = Verdicts()
    histories.check_repeats(Counter({b"put": executions}), verdicts)
    assert len(verdicts.broken) == violations


class LoopsForever(LogService):
    def ready(self):
        ready = super().ready()
        return replace(ready, events=(Removed(),)) if self.leads else ready


def test_an_endless_step_ends_the_run(monkeypatch):
    monkeypatch.setattr("paxos.proof.sim.server.MAX_EFFECTS_PER_INPUT", 50)
    with pytest.raises(RuntimeError, match="A never finishes"):
        played("show", mutants=Breakage((LoopsForever,)))
