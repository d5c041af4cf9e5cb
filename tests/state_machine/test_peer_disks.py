"""Which positions of other disks a node takes for sound."""

from __future__ import annotations

from random import Random

import pytest

from paxos.codec.decision import MalformedError
from paxos.codec.log import MAX_MEMBERS
from paxos.engine.rollback_detection import PeerDisks, encode_position
from paxos.store.jobs import KeepNote


def refusal(disks: PeerDisks, run: int, began: int, synced: int, node_id: str = "C") -> str:
    """Why this report is refused, or an empty text."""
    try:
        disks.check(node_id, "of C", encode_position(run, began, synced))
    except MalformedError as error:
        return str(error)
    return ""


def is_sound(disks: PeerDisks, run: int, began: int, synced: int, node_id: str = "C") -> bool:
    return not refusal(disks, run, began, synced, node_id)


@pytest.mark.parametrize("seed", range(100))
def test_a_healthy_disk_is_sound_in_whatever_order_its_reports_come(seed: int) -> None:
    random, disks, synced = Random(seed), PeerDisks(), 1
    reports: list[tuple[int, int, int]] = []
    for run in range(5):
        began = synced
        for _ in range(4):
            reports.append((run, began, synced))
            synced += random.randrange(3)
        random.shuffle(reports)
        for report in reports[:10]:
            is_sound(disks, *report)
        assert is_sound(disks, run, began, synced)


class Run:
    """A run of one node, perhaps from a copy of its folder: the batches in it, by their writers."""

    def __init__(self, number: int, folder: tuple[int, ...]) -> None:
        self.number, self.began, self.folder = number, len(folder), folder
        self.has_news = True  # it reports at its start, and soon after each batch


@pytest.mark.parametrize("seed", range(100))
def test_no_run_is_heard_that_lacks_a_batch_of_another(seed: int) -> None:
    """Copies are started at any time, from any older state, beside the original or after it."""
    random, disks, heard = Random(seed), PeerDisks(), (0,)
    runs, copies = [Run(0, heard)], [heard]
    for number in range(1, 100):
        run = random.choice(runs)
        if run.has_news:
            run.has_news = False
            lacks_some = run.folder[: len(heard)] != heard
            report = run.number, run.began, len(run.folder)
            assert is_sound(disks, *report) is not lacks_some, f"seed {seed}, step {number}"
            heard = heard if lacks_some else run.folder
            if lacks_some:  # it hears why, and is silent for ever
                runs = [each for each in runs if each is not run] or [Run(100 + number, heard)]
            continue
        match random.choice(["write", "copy", "start a copy", "restart", "restart the observer"]):
            case "write":
                run.folder, run.has_news = (*run.folder, run.number), True
            case "copy":
                copies.append(run.folder)
            case "start a copy":
                runs.append(Run(number, random.choice(copies)))
            case "restart":
                runs[runs.index(run)] = Run(number, run.folder)
            case _:
                disks = PeerDisks(disks.note())


def test_a_copy_that_is_started_elsewhere_does_not_shut_out_the_original() -> None:
    disks = PeerDisks()
    assert is_sound(disks, 1, 10, 100)
    assert not is_sound(disks, 2, 50, 50)
    assert not is_sound(disks, 2, 50, 250)  # others have taught it
    assert is_sound(disks, 1, 10, 100)
    assert is_sound(disks, 3, 101, 101)


def test_a_copy_of_an_idle_node_gives_way_to_whichever_run_writes_first() -> None:
    disks = PeerDisks()
    assert is_sound(disks, 1, 10, 100)
    assert is_sound(disks, 2, 100, 100)
    assert is_sound(disks, 1, 10, 101)
    assert not is_sound(disks, 2, 100, 100)


def test_a_node_that_missed_batches_learns_of_them_from_the_next_run() -> None:
    disks = PeerDisks()
    assert is_sound(disks, 1, 10, 90)
    assert is_sound(disks, 2, 100, 100)
    disks = PeerDisks(disks.note())
    assert not is_sound(disks, 3, 95, 95)
    assert is_sound(disks, 4, 100, 100)


def test_a_disk_that_an_earlier_version_shut_out_stays_refused() -> None:
    gone = b"\x81\x92\xa1C\xa4of C\x93\x00" + 2 * b"\xcf\x7f\xff\xff\xff\xff\xff\xff\xff"
    assert not is_sound(PeerDisks(gone), 1, 10, 100)


def test_a_virtual_machine_that_went_back_while_it_ran_is_refused() -> None:
    disks = PeerDisks()
    assert is_sound(disks, 1, 10, 100)
    assert not is_sound(disks, 1, 10, 99)


def test_another_incarnation_is_another_disk() -> None:
    disks = PeerDisks()
    assert is_sound(disks, 1, 10, 100)
    disks.check("C", "another", encode_position(2, 1, 1))


def test_the_nodes_that_were_silent_for_longest_are_forgotten() -> None:
    disks = PeerDisks()
    for number in range(MAX_MEMBERS):
        is_sound(disks, 1, 10, 100, f"D{number}")
    is_sound(disks, 1, 10, 100, "D0")
    is_sound(disks, 1, 10, 100, "E")
    assert is_sound(disks, 2, 1, 1, "D1")
    assert not is_sound(disks, 2, 1, 1, "D0")


def test_what_is_no_position_is_refused_and_a_note_of_another_kind_is_none() -> None:
    with pytest.raises(MalformedError, match="do not fit"):
        PeerDisks(b"not ours").check("C", "of C", b"far")


def test_positions_are_saved_with_the_first_report_and_then_once_in_a_while() -> None:
    disks = PeerDisks(interval=10.0)
    assert is_sound(disks, 1, 10, 100)
    due = [disks.due_note(now) for now in (5.0, 14.0, 15.0, 16.0)]
    assert due == [KeepNote(disks.note()), None, KeepNote(disks.note()), None]


def test_a_node_that_is_refused_for_an_older_copy_saves_that() -> None:
    others, own = PeerDisks(), ("C", "of C")
    assert is_sound(others, 1, 10, 100)
    disks = PeerDisks(own=own)
    assert disks.refused("too many connections") is None
    saved = disks.refused(refusal(others, 2, 50, 50))
    assert saved is not None
    assert disks.refused(refusal(others, 2, 50, 50)) is None
    assert PeerDisks(saved.note, own).is_outdated
    assert not PeerDisks(saved.note, ("C", "another")).is_outdated
