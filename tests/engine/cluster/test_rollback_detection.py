"""Rollback detection: which disk positions of its peers a node accepts."""

from __future__ import annotations

from itertools import count
from random import Random

import pytest

from paxos._engine.cluster.rollback_detection import MAX_RUNS, PeerDisks
from paxos._engine.replication.link import INITIAL_WINDOW
from paxos._wire.peers import DiskPosition, DiskReport
from paxos._wire.protocol import RefusalKind, refusal_for
from paxos.codec._decision import MalformedError
from paxos.log.entries import MAX_MEMBERS
from paxos.runtime._sockets.log_protocol import encode_part
from paxos.store._disk_tasks import SavePeerPositions


def report_of(run: int, began: int, synced: int) -> DiskReport:
    return DiskReport((DiskPosition(run, began, synced),))


def is_sound(disks: PeerDisks, run: int, began: int, synced: int, node_id: str = "C") -> bool:
    try:
        disks.check(node_id, "of C", report_of(run, began, synced))
    except MalformedError:
        return False
    return True


@pytest.mark.parametrize("seed", range(100))
def test_a_healthy_disk_is_accepted_for_any_order_of_reports(seed: int) -> None:
    random, disks, synced = Random(seed), PeerDisks(), 1
    reports: list[tuple[int, int, int]] = []
    for run in range(1, 6):
        began = synced
        for _ in range(4):
            reports.append((run, began, synced))
            synced += random.randrange(3)
        random.shuffle(reports)
        for report in reports[:10]:
            is_sound(disks, *report)
        assert is_sound(disks, run, began, synced)


class Run:
    """A run of one node, perhaps from a copied directory. It lists who wrote each batch."""

    def __init__(self, number: int, directory: tuple[int, ...]) -> None:
        self.number, self.began, self.directory = number, len(directory), directory
        self.has_changed = True  # it reports at its start, and soon after each batch


@pytest.mark.parametrize("seed", range(100))
def test_a_run_that_lacks_a_batch_from_another_run_is_refused(seed: int) -> None:
    """Copies are started at any time, from any older state, beside the original or after it."""
    random, disks, heard = Random(seed), PeerDisks(), (0,)
    runs, copies = [Run(1000, heard)], [heard]
    for number in range(1, 100):
        run = random.choice(runs)
        if run.has_changed:
            run.has_changed = False
            lacks_some = run.directory[: len(heard)] != heard
            report = run.number, run.began, len(run.directory)
            assert is_sound(disks, *report) is not lacks_some, f"seed {seed}, step {number}"
            heard = heard if lacks_some else run.directory
            if lacks_some:  # it hears why, and is silent forever
                runs = [each for each in runs if each is not run] or [Run(100 + number, heard)]
            continue
        match random.choice(["write", "copy", "start a copy", "restart", "restart the observer"]):
            case "write":
                run.directory, run.has_changed = (*run.directory, run.number), True
            case "copy":
                copies.append(run.directory)
            case "start a copy":
                runs.append(Run(number, random.choice(copies)))
            case "restart":
                runs[runs.index(run)] = Run(number, run.directory)
            case _:
                disks = PeerDisks(disks.encode())


def test_a_copy_started_elsewhere_does_not_lock_out_the_original() -> None:
    disks = PeerDisks()
    assert is_sound(disks, 1, 10, 100)
    assert not is_sound(disks, 2, 50, 50)
    assert not is_sound(disks, 2, 50, 250)  # others have taught it
    assert is_sound(disks, 1, 10, 100)
    assert is_sound(disks, 3, 101, 101)


def test_an_idle_node_and_its_copy_are_resolved_by_which_writes_first() -> None:
    disks = PeerDisks()
    assert is_sound(disks, 1, 10, 100)
    assert is_sound(disks, 2, 100, 100)
    assert is_sound(disks, 1, 10, 101)
    assert not is_sound(disks, 2, 100, 100)


class Node:
    """A run of a node. Without a directory to start from, it has one batch."""

    numbers = count(1 << 61)

    def __init__(self, name, note=b"", synced=1):
        self.name, self.synced = name, synced
        self.disks = PeerDisks(note, (name, f"of {name}"))
        self.saved = self.disks.start(next(self.numbers), synced).note

    def write(self, batches=1):
        self.synced += batches
        return self

    def restarted(self):
        """Start from a copy of its data directory."""
        return Node(self.name, self.disks.encode(), self.synced)

    def report_to(self, peer):
        """Return the peer's refusal of this run, or None."""
        report = self.disks.report(peer.name, self.synced)
        try:
            peer.disks.check(self.name, f"of {self.name}", report, peer.synced)
        except MalformedError as error:
            return refusal_for(error)
        return None


def accuses(refusal):
    return refusal is not None and refusal.kind is RefusalKind.STALE_DIRECTORY


def test_a_node_that_missed_batches_learns_of_them_from_the_next_run() -> None:
    a, c = Node("A").write(90), Node("C")
    assert not a.report_to(c)
    copy = a.write(5).restarted()
    assert not a.write(5).restarted().report_to(c)
    c = c.restarted()
    assert accuses(copy.report_to(c))
    assert not a.restarted().report_to(c)


def test_a_stale_copy_that_has_caught_up_is_refused() -> None:
    a, c = Node("A").write(), Node("C")
    copy = a.restarted()
    assert not a.write().report_to(c)
    assert accuses(copy.write(60).restarted().report_to(c))
    assert not a.restarted().report_to(c)


def test_batches_of_an_unknown_run_are_not_recorded() -> None:
    a, c = Node("A").write(), Node("C")
    assert not a.report_to(c)
    assert not a.restarted().write(60).restarted().report_to(c)
    assert not a.restarted().report_to(c)


def test_diverged_nodes_do_not_accuse_each_other() -> None:
    a, b = Node("A"), Node("B")
    copy_of_a, copy_of_b = a.restarted(), b.restarted()
    assert not copy_of_a.write().report_to(copy_of_b)
    assert not b.write().report_to(a)
    of_a, of_b = a.report_to(copy_of_b), copy_of_b.report_to(a)
    assert "of A and B have diverged" in of_a.reason
    assert "of B and A have diverged" in of_b.reason
    assert not accuses(of_a)
    assert not accuses(of_b)


def test_a_run_that_could_not_save_its_lineage_causes_no_false_accusation() -> None:
    first, c = Node("A").write(), Node("C")
    assert not first.report_to(c)
    second = first.restarted()
    second.disks.start_failed()
    assert not second.write(5).report_to(c)
    assert not Node("A", first.saved, second.synced).report_to(c)


def test_a_node_that_lost_its_lineage_is_accepted() -> None:
    a, c = Node("A").write(), Node("C")
    assert not a.report_to(c)
    assert not Node("A", b"damaged", a.synced).report_to(c)


def test_a_report_stays_a_small_frame_after_any_number_of_restarts() -> None:
    a, c = Node("A" * 61, synced=1 << 60).write(), Node("C" * 61, synced=1 << 60).write()
    assert not a.report_to(c)
    assert not c.report_to(a)
    for _ in range(2 * MAX_RUNS):
        a = a.restarted().write()
    assert len(encode_part(a.disks.report(c.name, a.synced))) <= INITIAL_WINDOW // 2
    assert not a.report_to(c)


def test_a_virtual_machine_rolled_back_while_running_is_refused() -> None:
    disks = PeerDisks()
    assert is_sound(disks, 1, 10, 100)
    assert not is_sound(disks, 1, 10, 99)


def test_a_new_incarnation_is_tracked_as_a_separate_disk() -> None:
    disks = PeerDisks()
    assert is_sound(disks, 1, 10, 100)
    disks.check("C", "another", report_of(2, 1, 1))


def test_the_nodes_that_were_silent_for_longest_are_forgotten() -> None:
    disks = PeerDisks()
    for number in range(MAX_MEMBERS):
        is_sound(disks, 1, 10, 100, f"D{number}")
    is_sound(disks, 1, 10, 100, "D0")
    is_sound(disks, 1, 10, 100, "E")
    assert is_sound(disks, 2, 1, 1, "D1")
    assert not is_sound(disks, 2, 1, 1, "D0")


def test_positions_are_saved_with_the_first_report_and_then_once_in_a_while() -> None:
    disks = PeerDisks(interval=10.0)
    assert is_sound(disks, 1, 10, 100)
    due = [disks.due_save(now) for now in (5.0, 14.0, 15.0, 16.0)]
    assert due == [SavePeerPositions(disks.encode()), None, SavePeerPositions(disks.encode()), None]


def test_a_node_persists_that_it_was_refused_as_stale() -> None:
    own = ("C", "of C")
    disks = PeerDisks(own=own)
    assert disks.refused(RefusalKind.OTHER) is None
    saved = disks.refused(RefusalKind.STALE_DIRECTORY)
    assert saved is not None
    assert disks.refused(RefusalKind.STALE_DIRECTORY) is None
    assert PeerDisks(saved.note, own).is_outdated
    assert not PeerDisks(saved.note, ("C", "another")).is_outdated


@pytest.mark.parametrize("is_member", [True, False])
def test_only_a_member_accuses_the_original_after_meeting_a_copy(is_member):
    original = Node("A").write(5)
    copy = original.restarted().write(2)
    original.write(2)
    peer = Node("Y")
    peer.disks.is_member = is_member
    assert not copy.report_to(peer)
    assert accuses(original.report_to(peer)) == is_member


@pytest.mark.parametrize("meets_copy_first", [True, False])
def test_a_node_that_met_both_before_joining_accuses_the_copy_and_not_the_original(
    meets_copy_first,
):
    original = Node("A").write(5)
    copy = original.restarted().write(2)
    original.write(3)
    peer = Node("Y")
    peer.disks.is_member = False
    for directory in (copy, original) if meets_copy_first else (original, copy):
        directory.report_to(peer)
    peer.disks.is_member = True
    assert not original.report_to(peer)
    assert accuses(copy.report_to(peer))


def test_a_node_that_waits_to_join_keeps_its_record_until_another_can_replace_it():
    original = Node("A").write(5)
    copy = original.restarted().write(4).restarted()
    peer = Node("Y")
    peer.disks.is_member = False
    assert not original.write(3).report_to(peer)
    assert copy.report_to(peer)


def test_a_run_that_could_not_save_its_lineage_keeps_its_records_of_peers() -> None:
    a, c = Node("A").write(), Node("C")
    copy = a.restarted()
    assert not a.write().report_to(c)
    c.disks.start_failed()
    assert accuses(copy.report_to(c.restarted()))
