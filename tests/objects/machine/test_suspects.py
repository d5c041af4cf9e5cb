"""Which jobs count as suspects after their worker has died, and which of them are kept apart."""

from __future__ import annotations

import pytest

from objects.machine.test_job_machine import FOREVER, JOBS, TWICE, elapse, ready, with_jobs
from paxos.objects._machine import suspects
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.structs import Retry
from paxos.objects._machine.suspects import HASHED_BYTES

THRICE = Retry(0, 3, "dead")


def start(objects: Objects, lease: int, *retries: Retry) -> list[int | None]:
    """Attempt one job with each of these options. None stands for a postponed job."""
    attempts = []
    for number, retry in enumerate(retries):
        objects.take_job(*JOBS, retry, lease, number)
        attempts.append(objects.attempt(lease, number, retry))
    return attempts


def crash(objects: Objects, *retries: Retry) -> None:
    """Let a worker die while it runs one job with each of these options."""
    objects.open_lease(2, FOREVER)
    start(objects, 2, *retries)
    objects.end_lease(2)


@pytest.mark.parametrize(
    ("first", "second", "attempts"),
    [(THRICE, THRICE, [2, 2]), (TWICE, THRICE, [2, None]), (THRICE, TWICE, [2, None])],
)
def test_two_suspects_are_kept_apart_if_either_is_on_its_last_attempt(
    first: Retry, second: Retry, attempts: list[int | None]
) -> None:
    objects = with_jobs(b"a", b"b")
    crash(objects, first, second)
    assert start(objects, 1, first, second) == attempts


def test_a_repeated_attempt_command_does_not_postpone_a_running_suspect() -> None:
    objects = with_jobs(b"a", b"a")
    crash(objects, TWICE, TWICE)
    assert start(objects, 1, TWICE) == [2]
    assert objects.attempt(1, 0, TWICE) == 2


def test_a_new_job_that_equals_a_suspect_is_not_postponed() -> None:
    objects = with_jobs(b"a", b"b")
    crash(objects, TWICE, TWICE)
    objects.append(*JOBS, b"b")
    assert start(objects, 1, TWICE, TWICE, TWICE) == [2, None, 1]


@pytest.mark.parametrize("ending", ["finish", "release", "end_lease"])
@pytest.mark.parametrize(("version", "woken"), [(4, set()), (5, {b"c"})])
def test_the_end_of_a_job_wakes_the_latest_one_that_it_postponed(
    ending: str, version: int, woken: set[bytes]
) -> None:
    objects = with_jobs(b"a", b"b", b"c")
    objects.active_version = version
    crash(objects, TWICE, TWICE, TWICE)
    assert start(objects, 1, TWICE, TWICE, TWICE) == [2, None, None]
    objects.restore([*objects.snapshot()])
    if ending == "end_lease":
        objects.end_lease(1)
    else:
        getattr(objects, ending)(1, 0)
    elapse(objects, 50)
    assert set(ready(objects)) - {b"a"} == woken
    assert objects.successors == {}


LARGE = bytes(3 * HASHED_BYTES)


@pytest.mark.parametrize(
    ("queue", "item"),
    [("mail", b"a" + LARGE + b"a"), ("jobs", b"b" + LARGE + b"a"), ("jobs", b"a" + LARGE + b"b")],
    ids=["another queue", "another start", "another end"],
)
def test_a_similar_job_is_not_mistaken_for_a_suspect(queue: str, item: bytes) -> None:
    objects = with_jobs(b"first", b"a" + LARGE + b"a")
    crash(objects, TWICE, TWICE)
    assert start(objects, 1, TWICE, TWICE) == [2, None]
    objects.append_attempted(queue, "queue", item, 1, 0)
    objects.take_job(queue, "queue", TWICE, 1, 5)
    assert objects.attempt(1, 5, THRICE) == 2


def test_a_job_with_unlimited_attempts_is_not_a_suspect() -> None:
    objects = with_jobs(b"a")
    crash(objects, Retry())
    assert objects.suspects == {}


def test_suspects_are_kept_apart_only_from_version_4() -> None:
    objects = with_jobs(b"a", b"b")
    objects.active_version = 3
    crash(objects, TWICE, TWICE)
    assert start(objects, 1, TWICE, TWICE) == [2, 2]


def test_the_oldest_suspect_is_forgotten_at_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(suspects, "MAX_SUSPECTS", 2)
    objects = with_jobs(b"a", b"b", b"c")
    crash(objects, TWICE, TWICE, TWICE)
    assert start(objects, 1, THRICE, TWICE, TWICE) == [2, 2, None]


@pytest.mark.parametrize("is_suspect_first", [False, True])
def test_the_last_retry_of_any_job_is_kept_apart_from_a_suspect(is_suspect_first: bool) -> None:
    objects = with_jobs(b"fatal")
    if not is_suspect_first:
        objects.append_attempted(*JOBS, b"failed twice", 2, 0)
    crash(objects, THRICE)
    if is_suspect_first:
        objects.append_attempted(*JOBS, b"failed twice", 2, 0)
    assert start(objects, 1, THRICE, THRICE) == [2 if is_suspect_first else 3, None]
