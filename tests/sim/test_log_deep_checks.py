"""The checks of sessions, clients and snapshot installation report a faulty step at once."""

from itertools import islice

import pytest

from paxos._engine.client.operations import PendingOperation, Priority, Problem
from paxos._wire.rpc import Answered, Overloaded, Submit, Unclear
from paxos.log.events import LogStep
from paxos.log.log import Log
from paxos.proof.rules.breakage import Breakage
from paxos.proof.scenario.transcript import write
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.log._client_checker import ClientChecker
from paxos.proof.sim.log.commands import Applied
from paxos.proof.sim.log.plan import LogSimOptions
from paxos.proof.sim.log.short_plan import plan_of_seed
from paxos.proof.sim.outcome import simulate
from paxos.proof.sim.player import play
from paxos.state_machine._calls.sessions import (
    ClientRequest,
    Outcome,
    SessionID,
    Sessions,
    Verdict,
    encode_request,
)
from sim.mutant_search import SEEDS
from sim.test_log_identity import played

SESSION = SessionID(0, 0)
ONE_SESSION = {"deep_checks": 1, "sessions": 1, "disks": 1}


@pytest.mark.parametrize(
    ("skipped", "requests"),
    [
        ("_forget", ["put k new in 0.0 1 1", "put k late in 0.0 0 0"]),
        ("_end", ["close 0.0", "put k late in 0.0 0 0"]),
        ("_evict", ["open 2", "put k late in 0.0 0 0"]),
    ],
)
def test_a_late_request_that_all_nodes_apply_is_reported(monkeypatch, skipped, requests):
    lines = "; ".join(f"ask A {request}; run 0.01" for request in ["open 1", *requests])
    assert played(lines, **ONE_SESSION).broken == []
    monkeypatch.setattr(Sessions, skipped, lambda *_: None)
    assert "does not explain" in played(lines, **ONE_SESSION).broken[0].sentence


def test_the_model_expects_no_cached_copy_of_a_large_result():
    requests = ["open 1", "put k 123456789", "get k in 0.0 0 0", "get k in 0.0 0 0"]
    lines = "; ".join(f"ask A {request}; run 0.01" for request in requests)
    assert played(lines, answer_bytes=8, **ONE_SESSION).broken == []


class ScriptedClient:
    """Tells a checker about the steps that a test dictates."""

    def __init__(self):
        self.verdicts = Verdicts()
        self.checker = ClientChecker(self.verdicts)

    def begin(self, number, priority=Priority.NORMAL):
        operation = PendingOperation(Submit(number, b""), b"put", priority=priority)
        self.checker.began(operation)
        return operation

    def send(self, operation, sequence, below=0):
        request = encode_request(ClientRequest(SESSION, sequence, below, b"put"))
        self.checker.sent(Submit(operation.call.number, request))


@pytest.fixture
def client():
    return ScriptedClient()


@pytest.fixture
def first(client):
    operation = client.begin(1)
    client.send(operation, 0)
    return operation


@pytest.mark.parametrize(("reply", "violations"), [(Overloaded, 0), (Unclear, 1)])
def test_only_a_refused_command_may_get_a_new_number(client, first, reply, violations):
    client.checker.heard(reply(1))
    client.send(first, 1)
    assert len(client.verdicts.broken) == violations


@pytest.mark.parametrize(("reply", "violations"), [(Overloaded, 0), (Unclear, 1)])
def test_only_a_refused_command_may_be_reported_as_failed(client, first, reply, violations):
    client.checker.heard(reply(1))
    client.checker.ended(first)
    assert len(client.verdicts.broken) == violations


@pytest.mark.parametrize(("below", "violations"), [(1, 0), (0, 1)])
def test_a_release_must_acknowledge_an_abandoned_command(client, first, below, violations):
    first.refused("no reply", Problem.UNKNOWN)
    client.checker.ended(first)
    client.send(client.begin(2, Priority.RELEASE), 1, below)
    assert len(client.verdicts.broken) == violations


@pytest.mark.parametrize("priority", Priority)
def test_only_an_urgent_command_may_overtake_a_refused_one(client, first, priority):
    client.checker.heard(Overloaded(first.call.number))
    client.send(client.begin(2, priority), 1)
    violated = {broke.invariant for broke in client.verdicts.broken}
    assert ("clients-keep-order" in violated) == (priority in (Priority.NORMAL, Priority.RELEASE))


@pytest.mark.parametrize(("sequence", "violations"), [(0, 0), (1, 1)])
def test_a_command_must_end_with_its_own_result(client, first, sequence, violations):
    first.reply = Answered(1, Outcome(SESSION, sequence, Verdict.ANSWERED))
    client.checker.ended(first)
    assert len(client.verdicts.broken) == violations


class LeadsAfterInstall(Log[bytes]):
    def install(self, chosen_below, configurations):
        return LogStep(self._move_to(max(chosen_below, self.chosen_below)))


class CountsOldConfirmations(Log[bytes]):
    def _receive_saved_below(self, member, slot):
        return super()._receive_saved_below(member, self.configurations.start)


@pytest.mark.long
@pytest.mark.parametrize(
    ("mutant", "invariant"),
    [(LeadsAfterInstall, "installed"), (CountsOldConfirmations, "removed-is-free")],
)
def test_a_bug_in_a_rare_step_is_found(mutant, invariant):
    options = LogSimOptions(plan="consensus")
    found = (simulate(seed, options, mutants=Breakage((mutant,))).broken for seed in SEEDS)
    assert any(broken.invariant == invariant for broken in found if broken), SEEDS


def plans_with_bursts():
    plans = (plan_of_seed(seed, LogSimOptions()) for seed in SEEDS)
    return (plan for plan in plans if plan.has_bursts)


@pytest.mark.long
def test_bursts_reach_the_verdicts_of_a_session():
    # Few runs repeat a command whose result is too large, and none sends an unknown one.
    missing = set(Verdict) - {Verdict.TOO_LARGE, Verdict.UNKNOWN_COMMAND}

    def listen(event):
        if isinstance(event, Applied):
            missing.difference_update(outcome.verdict for outcome in event.outcomes)

    for plan in plans_with_bursts():
        if missing:
            assert simulate(plan.seed, LogSimOptions(), listen).broken is None, plan.seed
    assert not missing, SEEDS


@pytest.mark.long
def test_a_run_with_bursts_and_early_offers_can_be_played():
    plans = (plan for plan in plans_with_bursts() if plan.cluster.early_offers)
    for plan in islice(plans, 2):
        commands = simulate(plan.seed, LogSimOptions()).commands
        replayed = play(write(plan.cluster, commands))
        assert (replayed.broken, replayed.commands) == ([], list(commands)), plan.seed
