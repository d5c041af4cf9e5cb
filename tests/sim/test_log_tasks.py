"""The violations that the job queue checker detects."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest
from msgspec import msgpack

from paxos.objects._machine.machine import Objects
from paxos.objects._machine.structs import Retry
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.log.applied import AppliedCall
from paxos.proof.sim.log.tasks import DEAD, RETRY, TASKS, Tasks
from paxos.state_machine._calls.sessions import Outcome, Verdict

TEA = msgpack.encode("tea")


class Checked:
    """A queue with one item, and a checker that follows its commands."""

    def __init__(self, delay: int = 0) -> None:
        self.verdicts, self.objects = Verdicts(), Objects()
        self.checker = Tasks(None, self.verdicts, Random(1))
        self.objects.active_version = Objects.version
        self.objects.open_lease(1, 10**9)
        self.run("append_later", *TASKS, TEA, delay)

    def run(self, name: str, *arguments: Any) -> None:
        answer = msgpack.encode(getattr(self.objects, name)(*arguments))
        call = AppliedCall(name, [*arguments], Outcome(None, 0, Verdict.ANSWERED, answer))
        self.checker.applied([call], self.objects)

    def attempt(self, number: int, end: str, retry: Retry = RETRY) -> None:
        self.run("take", *TASKS, 1, number)
        self.run("attempt", 1, number, retry)
        self.run(end, 1, number)
        for _ in range(2):
            self.run("tick", self.objects.now, 2000)

    @property
    def broken(self) -> set[str]:
        self.checker.applied([], self.objects)
        return {broke.sentence for broke in self.verdicts.broken}


@pytest.mark.parametrize("last", ["finish", "release"])
def test_an_item_may_be_refunded_retried_and_then_finished_or_dead_lettered(last: str) -> None:
    checked = Checked()
    for number, end in enumerate(["refund", "refund", "release", last]):
        checked.attempt(number, end)
    assert checked.broken == set()
    assert checked.objects.size(DEAD, TASKS[1]) == (last == "release")


def test_a_missing_unfinished_item_is_lost() -> None:
    checked = Checked()
    checked.objects.pop_first(*TASKS)
    assert checked.broken == {"item tea is lost"}


def test_a_finished_item_must_not_return() -> None:
    checked = Checked()
    checked.attempt(1, "finish")
    checked.objects.append(*TASKS, TEA)
    assert checked.broken == {"item tea is duplicated"}


def test_an_item_must_wait_for_its_delay() -> None:
    checked = Checked(delay=1000)
    checked.objects._fire([*checked.objects.starting][1:])
    assert checked.broken == {"item tea is ready early"}


@pytest.mark.parametrize(
    ("retry", "attempts", "problem"),
    [
        (Retry(0, 2, DEAD), 1, "ready early"),
        (Retry(300, 1, DEAD), 1, "dead-lettered early"),
        (Retry(300), 3, "retried too often"),
    ],
)
def test_the_options_must_be_applied(retry: Retry, attempts: int, problem: str) -> None:
    checked = Checked()
    for number in range(attempts):
        checked.attempt(number, "release", retry)
    assert checked.broken == {f"item tea is {problem}"}


@pytest.mark.parametrize(("delay", "broken"), [(900, set()), (0, {"item tea is ready early"})])
def test_a_returned_item_must_wait_for_its_delay(delay: int, broken: set[str]) -> None:
    checked = Checked()
    checked.run("take", *TASKS, 1, 1)
    checked.objects.return_later(1, 1, delay)
    outcome = Outcome(None, 0, Verdict.ANSWERED, msgpack.encode(True))
    checked.checker.applied([AppliedCall("return_later", [1, 1, 900], outcome)], checked.objects)
    assert checked.broken == broken


def test_a_requeued_item_has_all_its_attempts_again() -> None:
    checked = Checked()
    for number in range(4):
        checked.attempt(number, "release")
        checked.run("move", DEAD, TASKS[1], TASKS[0], 1)
    assert checked.broken == set()
