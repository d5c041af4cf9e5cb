"""The violations that the checkers of rate limits and ephemeral swaps detect."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest
from msgspec import msgpack

from paxos.objects._leases.ephemeral_keys import KeyWrite
from paxos.objects._machine.machine import Objects
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.log.activity import Activity
from paxos.proof.sim.log.applied import AppliedCall
from paxos.proof.sim.log.ephemeral_swaps import SEAT, SEATS, EphemeralSwaps
from paxos.proof.sim.log.rate_limits import HITS, LIMIT, TTL, USERS, RateLimits, Reading
from paxos.state_machine._calls.sessions import Outcome, Verdict
from paxos.state_machine._classes.application import Call


class Checked:
    """Objects, a checker that follows their commands, and its clock."""

    def __init__(self, kind: type[Activity]) -> None:
        self.now = 0.0
        self.verdicts = Verdicts()
        self.checker: Any = kind(self, self.verdicts, Random(1))
        self.objects = Objects()
        self.objects.active_version = Objects.version
        self.objects.open_lease(1, 10**9)

    def run(self, call: Call[Any]) -> None:
        name, *arguments = msgpack.decode(call.payload)
        outcome = Outcome(None, 0, Verdict.ANSWERED, self.objects.apply(call.payload))
        self.checker.applied([AppliedCall(name, arguments, outcome)], self.objects)

    def hit(self, limit: int = LIMIT, ttl: int = TTL) -> None:
        self.run(Objects.increment.call(*HITS, USERS[0], 1, ttl, limit))

    def wait(self, milliseconds: int) -> None:
        self.now += milliseconds / 1000
        self.run(Objects.tick.call(self.objects.now, milliseconds))

    def swap(self, expected: bytes | None, value: bytes, sent: bytes | None) -> KeyWrite:
        """Let the log compare with `sent`, while the caller has asked for `expected`."""
        write = KeyWrite(*SEATS, SEAT, value, is_swap=True, expected=expected)
        self.checker._writes[value] = write
        self.run(KeyWrite(*SEATS, SEAT, value, is_swap=True, expected=sent).command(1))
        return write

    @property
    def broken(self) -> str:
        self.checker.applied([], self.objects)
        return self.verdicts.broken[0].sentence if self.verdicts.broken else ""


@pytest.mark.parametrize(
    ("limit", "ttl", "broken"),
    [
        (LIMIT, TTL, ""),
        (LIMIT - 1, TTL, "ann is refused after only 1 hits"),
        (LIMIT + 1, TTL, "ann gets hit 3 after 2 hits, with a limit of 2"),
        (LIMIT, 450, "ann has a window of 0.600 s, with a TTL of 700 ms"),
    ],
)
def test_a_rate_limit_window_enforces_its_limit_and_length(
    limit: int, ttl: int, broken: str
) -> None:
    checked = Checked(RateLimits)
    for _ in range(12):
        checked.hit(limit, ttl)
        checked.wait(100)
    assert checked.broken == broken


def test_a_window_must_not_be_extended() -> None:
    checked = Checked(RateLimits)
    checked.hit()
    checked.wait(100)
    checked.objects.set_ttl(*HITS, USERS[0], TTL)
    assert checked.broken == "ann has a window that a later hit has extended"


def test_a_reading_must_not_be_stale() -> None:
    checked = Checked(RateLimits)
    checked.hit()
    checked.checker._readings.append(Reading(USERS[0], hits=0, since=1))
    assert checked.broken == "ann is read with 0 hits, while it had [1]"


@pytest.mark.parametrize("sent", [None, b"a"])
@pytest.mark.parametrize("expected", [None, b"a"])
def test_a_swap_must_compare_with_the_expected_value(
    expected: bytes | None, sent: bytes | None
) -> None:
    checked = Checked(EphemeralSwaps)
    checked.swap(None, b"a", None)
    checked.swap(expected, b"b", sent)
    assert bool(checked.broken) == (expected != sent)


def test_the_caller_of_a_swap_must_get_its_result() -> None:
    checked = Checked(EphemeralSwaps)
    checked.swap(None, b"a", None).result = False
    assert checked.broken == "the swap to b'a' has the wrong result"
