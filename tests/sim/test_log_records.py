"""The plan "once", and those of its rules that need a whole cluster."""

import os

import pytest

from engine.service_cluster import Cluster
from paxos._wire.rpc import Ask, Submit
from paxos.errors import MisuseError
from paxos.log.messages import AcceptIn
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import MARK
from paxos.proof.scenario.transcript import write
from paxos.proof.sim.failure_report import replay
from paxos.proof.sim.log._shop import Shop, shop_of
from paxos.proof.sim.log.plan import LogSimOptions
from paxos.proof.sim.outcome import simulate
from paxos.proof.sim.player import play
from paxos.state_machine import ClientRequest, Origin, Verdict, encode_request
from paxos.state_machine._fenced_calls import fence_call
from paxos.state_machine._once.recorded import recorded_of

ONCE = LogSimOptions(plan="once")
FIRST_SEED = int(os.environ.get("PAXOS_SEED", "0"))

SELL = Shop.sell.call(1, "returns").payload
ELECTED = "cluster log A B C release=first origins=1 behavior=5\ntimeout A\nrun 1\n"


@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + 3))
def test_a_seed_violates_no_invariant(seed):
    assert simulate(seed, ONCE).broken is None


@pytest.mark.long
def test_many_seeds_violate_no_invariant_and_exercise_those_of_records():
    reached = set()
    for seed in range(FIRST_SEED, FIRST_SEED + 100):
        outcome = simulate(seed, ONCE)
        assert outcome.broken is None, f"seed {seed}"
        reached |= outcome.reached
    assert reached >= {"results-stay-true", "records-are-whole", "old-tokens-fail"}


def test_a_seed_determines_the_results_of_its_commands():
    def replies():
        events = []
        simulate(FIRST_SEED, ONCE, events.append)
        return [event.reply for event in events if hasattr(event, "reply")]

    assert replies() == replies() != []


def test_a_failing_run_can_be_replayed_and_saved_as_a_scenario():
    options = LogSimOptions(breaks="answers-follow-the-log")
    outcome = next(it for seed in range(20) if (it := simulate(seed, options)).broken)
    cluster = outcome.plan.cluster
    case = replay(cluster, outcome.commands, outcome.broken.invariant)
    played = play(write(cluster, case.commands, ""))
    assert played.broken[0].sentence == outcome.broken.sentence


def test_a_job_ends_at_once_unless_its_node_hangs():
    played = play(f"{ELECTED}ask A object sell {SELL.hex()}\nrun 1\n")
    assert [server.machine.replica.machine.own.total for server in played.servers.values()] == [
        5
    ] * 3


def test_a_stalled_command_fails_at_the_time_limit():
    stall = "hang A\ntick A\nstall A commands\nfree A"
    played = play(f"{ELECTED}hang A\nask A object sell {SELL.hex()}\n{stall}\nrun 2\n")
    assert ": rejected" in played.text


def test_an_unknown_release_is_refused():
    with pytest.raises(MisuseError, match="use one of classic"):
        play(ELECTED).perform_or_fail("deploy A newest")


# The rules.


def test_a_seal_follows_the_saved_conversions_of_a_quorum():
    lines = [ELECTED.replace("first", "classic"), f"ask A object sell {SELL.hex()}", "run 1"]
    for node_id in "ABC":
        lines += [f"deploy {node_id} first", f"crash {node_id}", f"restart {node_id}"]
    played = play("\n".join([*lines, "run 5"]))
    assert not played.broken
    assert "seals-are-earned" in played.reached


@pytest.fixture
def cluster():
    cluster = Cluster(make=shop_of("first"), origin=Origin(7, 0), segment_bytes=1 << 20).elect("A")
    cluster.run(1)
    return cluster


def submit(command):
    return Submit(0, encode_request(ClientRequest(None, 0, 0, command)))


def call_objects(cluster, call):
    return call.decode(cluster.call("A", submit(MARK + call.payload)).outcome.value())


def test_two_leaders_give_their_steps_different_ids(cluster):
    cluster.call("A", submit(SELL))
    first = recorded_of(cluster["A"].replica.machine).last
    cluster.disconnect("A")
    cluster.run(10)
    leader = next(name for name in "BC" if cluster[name].leads)
    cluster.call(leader, submit(SELL))
    machine = cluster[leader].replica.machine
    assert len(machine.own.sales) == 2
    assert recorded_of(machine).last != first


def test_a_query_does_not_see_a_record_that_is_in_flight(cluster):
    cluster.lost = (AcceptIn,)
    cluster.send("A", submit(SELL))
    cluster.run(0.1)
    newest = Shop.newest.call()
    reply = cluster.call("A", Ask(0, newest.payload, True))
    assert newest.decode(reply.outcome.value()) == (0, 0)


def test_a_lock_that_is_lost_while_a_command_runs_fences_its_step(cluster):
    call_objects(cluster, Objects.open_lease.call(1, 60_000))
    token = call_objects(cluster, Objects.claim.call("till", 1, 0, ""))
    cluster.holds_code = True
    number = cluster.send("A", submit(fence_call([("till", token)], SELL)))
    call_objects(cluster, Objects.end_lease.call(1))
    cluster.run_held_job()
    cluster.run(0.1)
    assert cluster.replies[number].outcome.verdict is Verdict.REJECTED
    assert cluster["A"].replica.machine.own.sales == []
