"""The entries that switch a log, on replicas that the test drives."""

import pytest
from msgspec import msgpack

from boundary.old_classes import Shop, Tally
from paxos.log.entries import Commands
from paxos.objects import with_objects
from paxos.objects._machine.machine import Objects
from paxos.state_machine import Replica, SnapshotError
from paxos.state_machine._calls.sessions import (
    ActivateVersion,
    AddClass,
    ClientRequest,
    KeepCalls,
    OpenSession,
    Seal,
    Verdict,
    encode_request,
)
from paxos.state_machine._once.recorded import recorded_of
from paxos.state_machine._once.switch import SwitchError
from paxos.state_machine._replica.replica import executor_of
from paxos.state_machine._types.versions import requested, version_of


class ClassicTally(Tally):
    machine_name = "Tally"
    runs_on_every_node = True


class TallyWithSet(Tally):
    machine_name = "Tally"
    seen: set[str]


def apply(replica, *requests):
    entry = Commands(tuple(map(encode_request, requests)))
    return replica.apply(replica.applied_below, entry)


def plain(call):
    return ClientRequest(None, 0, 0, call.payload)


def boundary(machine=Tally, *, is_unanimous=False):
    return executor_of(Replica(machine)).switch.new_boundary(is_unanimous=is_unanimous)


def digest_of(replica):
    return recorded_of(replica.machine).conversion.digest


def counts_of(replica):
    return msgpack.decode(replica.query(Tally.all.call().payload).value())


def reloaded(replica, make):
    stream = replica.snapshot()
    chunks = list(stream)
    copy = Replica(make)
    copy.restore(stream.description, chunks)
    return copy


def tally(*keys, make=Tally):
    replica = Replica(make)
    for key in keys:
        apply(replica, plain(Tally.add.call(key)))
    return replica


def test_a_call_after_the_boundary_changes_nothing():
    replica = tally("a")
    outcomes = apply(replica, plain(Tally.add.call("a")), boundary(), plain(Tally.add.call("a")))
    assert counts_of(replica) == {"a": 2}
    assert outcomes[-1].verdict is Verdict.TOO_FAR_AHEAD


def test_a_cached_result_crosses_the_boundary_and_a_snapshot():
    replica = tally()
    (opened,) = apply(replica, OpenSession(7))
    request = ClientRequest(opened.session, 0, 0, Tally.add.call("a").payload)
    (first,) = apply(replica, request)
    apply(replica, boundary())
    (again,) = apply(reloaded(replica, Tally), request)
    assert (again.answer, again.repeated) == (first.answer, True)


def test_a_replay_and_a_snapshot_convert_to_one_digest():
    replayed = tally(*map(str, range(3000)))
    loaded = reloaded(replayed, Tally)
    for replica in replayed, loaded:
        apply(replica, boundary())
    assert digest_of(replayed) == digest_of(loaded)


def test_a_second_boundary_changes_nothing():
    replica = tally("a")
    apply(replica, boundary())
    recorded = recorded_of(replica.machine)
    apply(replica, boundary())
    assert recorded_of(replica.machine) is recorded


def test_a_conversion_pauses_and_answers_queries_meanwhile():
    replica = tally("a")
    replica.machine.run_kept(lambda: replica.machine.counts.update(many_counts()))
    entry = Commands((encode_request(boundary()),))
    steps = 1
    while not replica.apply_part(1, entry, lambda: True, lambda: None):
        assert replica.machine.counts["a"] == 1
        steps += 1
    replica.apply(1, entry)
    assert steps > 10
    assert dict(replica.machine.counts) == {"a": 1} | many_counts()


def many_counts():
    return {f"key {number}": number for number in range(50_000)}


def test_a_classic_snapshot_in_progress_outlasts_the_boundary():
    replica = tally("a")
    replica.machine.run_kept(lambda: replica.machine.counts.update(many_counts()))
    stream = replica.snapshot()
    chunks = [next(stream)]
    apply(replica, boundary())
    chunks += stream
    copy = Replica(Tally)
    copy.restore(stream.description, chunks)
    assert copy.machine.counts == {"a": 1} | many_counts()


def test_another_state_stops_at_the_seal_even_after_a_restart():
    right, wrong = tally("a"), tally("b")
    for replica in right, wrong:
        apply(replica, boundary())
    apply(right, Seal(digest_of(right)))
    with pytest.raises(SwitchError, match="paxos repair --from"):
        apply(reloaded(wrong, Tally), Seal(digest_of(right)))


def test_only_the_first_seal_counts():
    replica = tally("a")
    apply(replica, boundary())
    apply(replica, Seal(digest_of(replica)), Seal(b"from a dead leader"))
    assert recorded_of(replica.machine).is_sealed


def test_the_digest_covers_the_calls_of_timers():
    digests = set()
    for what in "tea", "jam":
        replica = Replica(with_objects(Shop))
        apply(replica, ActivateVersion(version_of(Objects.version, 1), 0))
        apply(replica, plain(Shop.remind_in.call(60, "ann", what)), boundary(with_objects(Shop)))
        digests.add(digest_of(replica))
    assert len(digests) == 2


@pytest.mark.parametrize(("is_unanimous", "has_records"), [(False, False), (True, True)])
def test_a_log_that_keeps_calls_needs_a_unanimous_boundary(is_unanimous, has_records):
    replica = tally("a")
    apply(replica, KeepCalls())
    replica = reloaded(replica, Tally)
    apply(replica, boundary(is_unanimous=is_unanimous))
    assert (recorded_of(replica.machine) is not None) == has_records


def test_classic_code_refuses_a_boundary_and_its_snapshot():
    with pytest.raises(SwitchError, match=r"cannot go back.*runs_on_every_node"):
        apply(tally("a", make=ClassicTally), boundary())
    replica = tally("a")
    apply(replica, boundary())
    with pytest.raises(SnapshotError, match=r"^this cluster .*cannot go back"):
        reloaded(replica, ClassicTally)


def test_code_that_cannot_replay_refuses_an_old_call_and_an_old_state():
    with pytest.raises(SwitchError, match="Upgrade with the class unchanged"):
        tally("a", make=TallyWithSet)
    with pytest.raises(SnapshotError, match="Upgrade with the class unchanged"):
        reloaded(tally("a"), TallyWithSet)


def test_code_that_cannot_replay_crosses_a_log_without_calls():
    replica = tally(make=TallyWithSet)
    apply(replica, boundary(TallyWithSet))
    assert counts_of(replica) == {}


def test_a_dead_leaders_addition_keeps_the_state_of_an_active_class():
    make = with_objects(Tally).for_log_of("paxos.objects")
    replica = Replica(make)
    version = requested(1, make.version)
    apply(replica, ActivateVersion(version, 0), plain(Tally.add.call("a")), AddClass(version, 0))
    assert counts_of(replica) == {"a": 1}
