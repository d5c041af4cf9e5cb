"""Client processes count hits in expiring keys with a limit, and read the counts together."""

from dataclasses import dataclass
from typing import NamedTuple

from msgspec import msgpack

from paxos.objects._leases.pending_call import PendingCall
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.timers import KEY
from paxos.proof.sim.log.activity import Activity, entries_of
from paxos.proof.sim.log.applied import AppliedCall
from paxos.proof.sim.log.clients import operation_of
from paxos.proof.sim.log.locks import ClockObserver
from paxos.proof.sim.log.programs import Program

HITS = "hits by user", "dict[str, int]"
USERS = [msgpack.encode(name) for name in ("ann", "bob")]
LIMIT = 2
TTL = 700
"""The length of a window in milliseconds."""


@dataclass
class Window:
    """The life of one user's key."""

    opened_at: float
    deadline: int | None = None
    """When the key expires in log time, once its countdown has started."""


class Reading(NamedTuple):
    """The count that `get_many` has returned for one user."""

    user: bytes
    hits: int
    since: int
    """The index in the user's history of the count that was current when the call was sent."""


class RateLimits(Activity, ClockObserver):
    """Checks that a window admits exactly `LIMIT` hits, and lasts for its TTL."""

    claim = "limits-hold"

    def set_up(self) -> None:
        self._windows: dict[bytes, Window] = {}
        self._history = {user: [0] for user in USERS}
        """Every count that each user has had."""

        self._readings: list[Reading] = []
        """The readings to check after the next slot, because they may reflect a part of it."""

    def act(self, program: Program) -> None:
        """Count a hit, or read all counts."""
        draw = self.rng.random()
        if draw < 0.4:
            increment = Objects.increment.call(*HITS, self.rng.choice(USERS), 1, TTL, LIMIT)
            program.line.begin(operation_of(increment))
        elif draw < 0.55:
            self._read_all(program)

    def _read_all(self, program: Program) -> None:
        since = {user: len(counts) - 1 for user, counts in self._history.items()}

        def answered(values: list[bytes | None], _now: float) -> None:
            for user, value in zip(USERS, values, strict=True):
                self._readings.append(Reading(user, _count_of(value), since[user]))

        program.send(PendingCall(Objects.get_many.call(*HITS, USERS), answered, _ignore_failure))

    def applied(self, calls: list[AppliedCall], objects: Objects) -> None:
        """After a slot, check its increments, the stored counts and the clients' readings.

        `_history` is the model: every count that each user has had, with the current one last.
        """
        for call in calls:
            if call.name == Objects.increment.name:
                _, _, user, *_ = call.arguments  # after the dict's name and type
                self._follow(user, msgpack.decode(call.outcome.answer))
        dict_name, _ = HITS
        entries = entries_of(objects, dict_name)
        for user in USERS:
            if user not in entries:  # the key has expired, or was never set
                self._close_window(user)
            elif _count_of(entries[user]) == self._history[user][-1]:
                # `KEY` marks the deadlines that belong to the keys of dicts.
                deadline = objects.deadlines.get((KEY, dict_name, user))
                self._check_deadline(user, deadline)
            else:
                self._report(user, f"has {_count_of(entries[user])} hits that were not admitted")
        # A reading must match one of the user's counts from index `since` on.
        for user, hits, since in self._readings:
            counts = self._history[user][since:]
            if hits not in counts:
                self._report(user, f"is read with {hits} hits, while it had {counts}")
        self._readings.clear()

    def _follow(self, user: bytes, result: int | bool) -> None:
        hits = self._history[user][-1]
        if result is False:
            self.verdicts.reach(self.claim)
            if hits < LIMIT:
                self._report(user, f"is refused after only {hits} hits")
            return
        if result == 1:
            self._close_window(user)  # a tick in the same slot may have expired the key
            self._windows[user] = Window(self.time.now)
        elif result != hits + 1 or result > LIMIT:
            self._report(user, f"gets hit {result} after {hits} hits, with a limit of {LIMIT}")
        self._history[user].append(result)

    def _close_window(self, user: bytes) -> None:
        window = self._windows.pop(user, None)
        if window is None:
            return
        self._history[user].append(0)
        length = self.time.now - window.opened_at
        if length < TTL / 1000 / self._fastest:
            self._report(user, f"has a window of {length:.3f} s, with a TTL of {TTL} ms")

    def _check_deadline(self, user: bytes, deadline: int | None) -> None:
        window = self._windows[user]
        if window.deadline not in {None, deadline}:
            self._report(user, "has a window that a later hit has extended")
        window.deadline = deadline

    def _report(self, user: bytes, problem: str) -> None:
        self.verdicts.report(self.claim, f"{msgpack.decode(user)} {problem}")

    def unmet(self, program: Program, objects: Objects) -> str | None:
        """Check that all windows end."""
        return "a window of a rate limit has not ended" if self._windows else None


def _count_of(value: bytes | None) -> int:
    return 0 if value is None else msgpack.decode(value, type=int)


def _ignore_failure(_now: float) -> None:
    """A read that fails shows nothing."""
