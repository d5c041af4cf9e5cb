"""The leader activates the newest version of the shared objects, and nothing else."""

import pytest

from engine.service_cluster import COUNT, SLOTS, TIMING, Cluster, add
from paxos import Envelope, Identity, Proposal, ProposalID, Tick
from paxos._engine.events import PeerConnected
from paxos._history.rolling_upgrade import usable_version
from paxos._wire.rpc import Answered, AskToActivate, NotLeader, Submit
from paxos.log.entries import Commands
from paxos.log.messages import AcceptedIn, AcceptIn, Decisions, PrepareFrom
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import MARK, with_objects
from paxos.state_machine import TypedStateMachine
from paxos.state_machine._calls.sessions import (
    ActivateVersion,
    ClientRequest,
    Verdict,
    encode_request,
)
from paxos.state_machine._levels import LEVEL_1
from paxos.state_machine._types.versions import parts_of, version_of
from sqlite.solo import app
from support.ledger import ClassicLedger, Ledger

NEWEST, _ = parts_of(usable_version(version_of(Objects.version, 1), LEVEL_1))
"""These nodes announce no format level, so their log stays at the first."""

OLD_LEADER = ProposalID(1, "C")


def request_of(call):
    return encode_request(ClientRequest(None, 0, 0, MARK + call.payload))


def activation_of(objects):
    return encode_request(ActivateVersion(version_of(objects, 1), 1))


PUT = request_of(Objects.put.call("stock", "dict[str, int]", b"bolt", b"3"))
NEW_COMMAND = Submit(0, request_of(Objects.record_time.call(1000)))
"""Version 3 of the objects refuses it."""


def from_old_leader(cluster, names, message):
    for name in names:
        cluster.give(name, Envelope(Identity("shop", "C", "of C"), name, message))


def with_old_log(make, *requests, known_to="ABC"):
    """Return a cluster without a leader, in which these requests were chosen in slot 0."""
    cluster = Cluster("ABC", make)
    proposal = Proposal(OLD_LEADER, Commands(requests))
    from_old_leader(cluster, "ABC", AcceptIn(0, proposal))
    from_old_leader(cluster, known_to, Decisions(0, (proposal,), 1))
    return cluster


def with_old_objects(own=Ledger, **options):
    return with_old_log(with_objects(own), activation_of(3), PUT, **options)


def active_versions(cluster, names="ABC"):
    """Return the versions of the objects and of the user's class, once all nodes have learned."""
    cluster.run(2 * TIMING.interval)
    (version,) = {cluster[name].replica.machine.active_version for name in names}
    return parts_of(version)


def is_applied(reply):
    return isinstance(reply, Answered) and reply.outcome.verdict is Verdict.ANSWERED


def test_the_old_objects_refuse_the_new_command():
    replica = with_old_objects()["A"].replica
    (outcome,) = replica.apply(1, Commands((NEW_COMMAND.request,)))
    assert outcome.verdict is not Verdict.ANSWERED


@pytest.mark.parametrize("known_to", ["ABC", "B", ""])
@pytest.mark.parametrize("old", [1, NEWEST - 1])
def test_a_new_leader_activates_old_objects_without_a_call(old, known_to):
    cluster = with_old_log(with_objects(Ledger), activation_of(old), PUT, known_to=known_to)
    assert active_versions(cluster.elect()) == (NEWEST, 1)


@pytest.mark.parametrize("known_to", ["ABC", ""])
def test_objects_from_before_any_activation_are_activated(known_to):
    cluster = with_old_log(with_objects(), PUT, known_to=known_to)
    assert active_versions(cluster.elect()) == (NEWEST, 1)


def test_the_objects_are_activated_while_a_member_is_down():
    cluster = with_old_objects()
    cluster.disconnect("C")
    assert active_versions(cluster.elect(), "AB") == (NEWEST, 1)


@pytest.mark.parametrize("known_to", ["ABC", "B", ""])
def test_a_call_that_has_waited_for_the_election_follows_the_activation(known_to):
    cluster = with_old_objects(known_to=known_to)
    cluster.now = cluster["A"].node.deadline
    number = cluster.send("A", NEW_COMMAND)
    cluster.elect()
    assert is_applied(cluster.replies[number])


def test_a_lagging_leader_activates_objects_that_begin_beyond_the_pipeline_window():
    cluster = Cluster("ABC", with_objects(Ledger))
    requests = [*[add().request] * (3 * SLOTS), activation_of(3)]
    for slot, request in enumerate(requests):
        proposal = Proposal(OLD_LEADER, Commands((request,)))
        from_old_leader(cluster, "B", Decisions(slot, (proposal,), slot + 1))
    cluster.disconnect("C")
    calls = []
    for _ in range(100):
        calls += [cluster.send(name, NEW_COMMAND) for name in "AB"]
        cluster.run(TIMING.window / 20)
    answers = [cluster.replies.get(number) for number in calls]
    assert {is_applied(reply) for reply in answers if isinstance(reply, Answered)} == {True}


@pytest.mark.parametrize("snapshot_entries", [1, 2, 31, 1000])
def test_a_candidate_that_must_fetch_a_snapshot_activates_them(snapshot_entries):
    cluster = Cluster("ABC", with_objects(Ledger), snapshot_entries=snapshot_entries)
    cluster.disconnect("C")
    cluster.lost = (PrepareFrom,)
    cluster.now = cluster["A"].node.deadline
    cluster.give("A", Tick())
    cluster.silent.add("A")
    for slot, request in enumerate([activation_of(3), PUT, *[add(name="x" * 900).request] * 60]):
        proposal = Proposal(ProposalID(1, "0"), Commands((request,)))
        from_old_leader(cluster, "B", Decisions(slot, (proposal,), slot + 1))
    cluster.silent.remove("A")
    cluster.lost = ()
    cluster.run(30)
    assert cluster["A"].leads
    assert active_versions(cluster, "AB") == (NEWEST, 1)


def test_a_call_is_redirected_if_the_leader_falls_before_it_has_caught_up():
    cluster = with_old_objects(known_to="")
    cluster.lost = (AcceptedIn,)
    number = cluster.elect().send("A", NEW_COMMAND)
    cluster.disconnect("A")
    cluster.run(4 * TIMING.window)
    assert isinstance(cluster.replies[number], NotLeader)


@pytest.mark.parametrize("lost", [AcceptIn, AcceptedIn], ids=["no vote", "votes"])
def test_the_next_leader_activates_them_after_a_crash_between_proposal_and_choice(lost):
    cluster = with_old_objects()
    cluster.lost = (lost,)
    assert parts_of(cluster.elect("A")["A"].replica.machine.active_version) == (3, 1)
    cluster.disconnect("A")
    cluster.lost = ()
    cluster.run(4 * TIMING.window)
    assert active_versions(cluster, "BC") == (NEWEST, 1)
    assert is_applied(cluster.call(cluster["B"].leader, NEW_COMMAND))


def test_a_leader_writes_nothing_if_the_objects_are_current():
    cluster = with_old_log(with_objects(ClassicLedger), activation_of(NEWEST), PUT).elect()
    cluster.run(TIMING.window)
    assert cluster["A"].replica.applied_below == 1


def test_the_version_of_a_users_class_waits_for_the_operator():
    class Edited(TypedStateMachine):
        version = 2

    cluster = with_old_objects(Edited).elect()
    assert is_applied(cluster.call("A", NEW_COMMAND))
    assert active_versions(cluster) == (NEWEST, 1)
    cluster.call("A", AskToActivate(0, 2))
    assert active_versions(cluster) == (NEWEST, 2)


@pytest.mark.parametrize("old", [activation_of(NEWEST - 1), PUT], ids=["objects", "no objects"])
def test_a_migration_waits_for_the_operator(old):
    make = with_objects(app("create table first(x)", "create table second(x)"))
    cluster = with_old_log(make, old).elect()
    assert is_applied(cluster.call("A", NEW_COMMAND))
    assert active_versions(cluster) == (NEWEST, 1)
    for name in "ABC":
        tables = cluster[name].replica.machine.own.db.execute("select name from sqlite_master")
        assert {"first", "second"} & {table for (table,) in tables} == {"first"}


@pytest.mark.parametrize("make", [Ledger, with_objects(Ledger)], ids=["bare", "joined"])
@pytest.mark.parametrize("known_to", ["ABC", ""])
def test_a_log_with_only_a_users_machine_gets_no_objects(make, known_to):
    cluster = with_old_log(make, add().request, known_to=known_to).elect()
    number = cluster.send("A", add())
    cluster.run(TIMING.window)  # the call waits for the boundary
    assert is_applied(cluster.replies[number])
    assert is_applied(cluster.call("A", COUNT))
    assert active_versions(cluster) == (0, 1)


def test_a_class_that_needs_objects_gets_none_while_a_member_runs_it_bare():
    cluster = with_old_log(with_objects(app("create table first(x)")), PUT)
    cluster.give("A", PeerConnected("B", 1))
    assert active_versions(cluster.elect()) == (0, 1)
