"""The violations that the work queue checker detects."""

from __future__ import annotations

from msgspec import msgpack

from paxos.objects.machine import Objects
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.log.tasks import TASKS, TaskChecker


class Court:
    """A checker, and the violations that it found."""

    def __init__(self) -> None:
        self.verdicts = Verdicts()
        self.checker = TaskChecker(self.verdicts)

    @property
    def broken(self) -> list[str]:
        return [broke.sentence for broke in self.verdicts.broken]


def queue(*items: str) -> Objects:
    """Return objects with a queue of these items, the first of which is taken."""
    objects = Objects()
    objects.active_version = objects.version
    for item in items:
        objects.append(*TASKS, msgpack.encode(item))
    objects.open_lease(1, 5000)
    objects.take(*TASKS, 1, 1)
    return objects


def test_queued_taken_and_finished_items_are_not_lost() -> None:
    court = Court()
    for item in ("taken", "there", "finished"):
        court.checker.put(item)
    court.checker.finishes("finished")
    court.checker.check_none_lost(queue("taken", "there"))
    assert court.broken == []


def test_a_missing_unfinished_item_is_lost() -> None:
    court = Court()
    court.checker.put("gone")
    court.checker.check_none_lost(queue("another"))
    assert court.broken == ["unfinished items are lost: gone"]


def test_an_item_may_be_taken_twice_and_is_finished_once() -> None:
    court = Court()
    court.checker.takes("tea")
    court.checker.takes("tea")
    court.checker.finished("tea")
    assert (court.broken, court.verdicts.reached) == ([], {"items-are-kept"})
    court.checker.finished("tea")
    court.checker.takes("tea")
    assert court.broken == [
        "item tea is finished twice",
        "item tea was finished, and is taken again",
    ]
