"""A program that drives a log itself cannot write a store that restarts wrongly, or not at all."""

from contextlib import nullcontext
from dataclasses import replace

import pytest

from durable.stores import SECRET
from paxos import Envelope, Identity, MisuseError, Timing
from paxos.log import (
    Change,
    ChangeMembers,
    Configuration,
    Configurations,
    Decisions,
    Limits,
    LogMachine,
    LogNode,
    LogState,
    Member,
)
from paxos.proof import SimulatedDisk
from paxos.store import SnapshotRefusedError, create_log_store
from store.stores import (
    DIRECTORY,
    INITIAL,
    OWNER,
    THREE,
    WINDOW,
    filled,
    made,
    members,
    opened,
    proposal,
    state_of,
)

OTHER_VOTERS = [members(*"ABCD"), members(*"AB"), Configuration(THREE.members, 3, 1)]


def started(window):
    with opened(made()) as store:
        identity = Identity("shop", "A", "A1")
        limits = Limits(window=window)
        return LogMachine(
            LogNode.recover(identity, store.state, limits=limits, timing=Timing(), now=0)
        )


def learn(machine, configuration):
    decisions = Decisions(0, (proposal(1, Change(configuration)),), 1)
    machine.receive(Envelope(Identity("shop", "B", "B1"), "A", decisions), 0)


def test_a_store_has_the_default_window_of_a_log():
    disk = SimulatedDisk()
    create_log_store(DIRECTORY, OWNER, INITIAL, secret=SECRET, disk=disk)
    with opened(disk) as store:
        assert store.window == Limits().window


@pytest.mark.parametrize("window", [WINDOW - 1, WINDOW + 1])
@pytest.mark.parametrize("configuration", OTHER_VOTERS)
class TestAnotherWindow:
    def test_a_change_of_voters_is_refused(self, window, configuration):
        with pytest.raises(MisuseError, match=f"window={WINDOW}, but .* window={window}"):
            started(window).receive(ChangeMembers(configuration), 0)

    def test_a_node_stops_before_it_saves_such_a_change_as_chosen(self, window, configuration):
        machine = started(window)
        learn(machine, configuration)
        assert "window" in str(machine.stopped)
        assert machine.node.durable.chosen_below == 0


@pytest.mark.parametrize(
    ("window", "configuration"),
    [
        (WINDOW, members(*"ABCD")),
        (WINDOW + 1, Configuration.of(Member(name, f"{name}1", "host:1") for name in "ABC")),
    ],
)
def test_a_change_that_a_restart_would_not_move_is_learned(window, configuration):
    machine = started(window)
    learn(machine, configuration)
    assert machine.node.durable.configurations.newest == configuration


def test_a_recovered_state_compares_like_the_saved_one():
    saved = LogState(configurations=INITIAL)
    with opened(made()) as store:
        assert {saved, store.state, replace(store.state)} == {saved}
        assert [store.state != other for other in (saved, state_of("a"))] == [False, True]


@pytest.mark.parametrize("steps", [(), ((3, THREE),)], ids=["none", "only later ones"])
def test_a_snapshot_without_members_is_refused(steps):
    disk = filled(2)
    with opened(disk) as store, pytest.raises(SnapshotRefusedError, match="no members for slot 2"):
        store.save_snapshot(2, Configurations(steps), [b"state"])
    with opened(disk) as store:
        assert store.state.configurations == INITIAL


@pytest.mark.parametrize("method", ["save", "close"])
def test_a_state_after_a_gap_is_refused(method):
    disk = filled(2)
    with opened(disk) as store, pytest.raises(MisuseError, match="lacks slot 2"):
        getattr(store, method)(state_of("d", first=3, chosen=3))
    with opened(disk) as store:
        assert store.chosen_below == 2


def members_after_a_change(window):
    return INITIAL.having_chosen(0, Change(members(*"ABCD")), window)


def save_a_change(store, chosen_below):
    """Vote for a change in slot 0 and for later commands, and then learn that they are chosen."""
    voted = replace(state_of(*"a" * chosen_below), configurations=INITIAL)
    voted = replace(voted, votes=(proposal(1, Change(members(*"ABCD"))), *voted.votes[1:]))
    store.save(voted)
    scheduled = members_after_a_change(WINDOW).from_slot(chosen_below)
    store.save(replace(voted, chosen_below=chosen_below, configurations=scheduled))


@pytest.mark.parametrize("window", [1, WINDOW, WINDOW + 2])
@pytest.mark.parametrize("slot", range(1, WINDOW + 3))
def test_a_snapshot_is_refused_only_if_it_would_move_a_change_of_voters(window, slot):
    listed = members_after_a_change(window).from_slot(slot)
    actual = members_after_a_change(WINDOW)
    would_move = any(listed.at(later) != actual.at(later) for later in range(slot, 3 * WINDOW))
    refusal = pytest.raises(SnapshotRefusedError, match=f"window={WINDOW} to Replica")
    with opened(made()) as store:
        save_a_change(store, slot)
        with refusal if would_move else nullcontext():
            store.save_snapshot(slot, listed, [b"state"])
        assert (store.snapshot is None) == would_move
