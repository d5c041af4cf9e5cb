"""The timers whose commands have failed. An operator can run them again."""

from contextlib import suppress
from typing import Final, NamedTuple

from msgspec import msgpack

from paxos.codec._decision import UNREADABLE
from paxos.objects._machine.calls import CallStore
from paxos.objects._machine.state import KEEPS_FAILED_TIMERS, Timer
from paxos.state_machine._classes.application import command, query
from paxos.state_machine._declarations.parameters import NAMED

MAX_FAILED: Final = 1000
MAX_FAILED_BYTES: Final = 4 << 20
"""The limits for a class that runs on every node. They decide results, and so never change."""

MAX_LISTED: Final = 1000

TEXT_BYTES: Final = 200
"""The size to which each text is cut, so that a list of failed timers fits into a result."""


class FailedTimer(NamedTuple):
    """A description for the operator."""

    attribute: str
    key: str
    call: str
    reason: str


class FailedCallStore(CallStore):
    """Setting or canceling a timer also discards a failed one with the same key."""

    def keep_failed_call(self, timer: Timer, call: bytes, reason: bytes) -> bool:
        """Keep a timer that has just failed, if there is room. Return whether it is kept."""
        size = self.failed_bytes + len(timer[2]) + len(call)
        is_full = len(self.failed_timers) >= MAX_FAILED or size > MAX_FAILED_BYTES
        if is_full or timer in self.calls:
            return False
        self.add_failed_call(timer, call, reason)
        return True

    def add_failed_call(self, timer: Timer, call: bytes, reason: bytes) -> None:
        """Keep a timer that has just failed, unless its own command has set it again."""
        if timer not in self.calls:
            self.failed_timers[timer] = call, reason[:TEXT_BYTES]
            self.failed_bytes += len(timer[2]) + len(call)

    @command(since=KEEPS_FAILED_TIMERS)
    def retry_failed(self, keys: list[bytes] | None) -> int:
        """Run the failed timers with these keys, or all, at the end of this entry."""
        timers = self._failed_with(keys)
        for timer in timers:
            call, _ = self.failed_timers[timer]
            self.set_call(timer, 0, call)
        self._mark_calls_due(timers)
        return len(timers)

    @command(since=KEEPS_FAILED_TIMERS)
    def discard_failed(self, keys: list[bytes] | None) -> int:
        """Forget the failed timers with these keys, or all."""
        timers = self._failed_with(keys)
        for timer in timers:
            self.cancel_call(timer)
        return len(timers)

    @query
    def list_failed(self, keys: list[bytes] | None) -> list[FailedTimer]:
        """Describe the `MAX_LISTED` oldest failed timers with these keys, or with any."""
        described: list[FailedTimer] = []
        for timer in self._failed_with(keys)[:MAX_LISTED]:
            call, reason = self.failed_timers[timer]
            texts = timer[1], key_text(timer), _call_text(call), reason.decode(errors="ignore")
            described.append(FailedTimer(*map(_cut, texts)))
        return described

    @query
    def count_failed(self, keys: list[bytes] | None) -> int:
        """Count the failed timers with these keys, or all."""
        return len(self._failed_with(keys))

    @query
    def last_due(self) -> Timer | None:
        """Return the last timer that waits for the leader to run it. They run in order."""
        return next(reversed(self.due_calls), None)

    @query
    def is_due(self, timer: Timer) -> bool:
        """Return whether a timer still waits for the leader to run it."""
        return timer in self.due_calls

    def _failed_with(self, keys: list[bytes] | None) -> list[Timer]:
        wanted = set(keys or ())
        return [timer for timer in self.failed_timers if keys is None or timer[2] in wanted]


def timer_text(timer: Timer) -> str:
    """Name a user's timer, by its attribute and key."""
    return f"{timer[1]}[{key_text(timer)}]"


def key_text(timer: Timer) -> str:
    """Return the key of a user's timer, as Python writes it."""
    return _cut(repr(msgpack.decode(timer[2])))


def _call_text(call: bytes) -> str:
    with suppress(TypeError, *UNREADABLE):  # such as a dict whose keys are composites
        decoded = msgpack.decode(call)
        if call[:1] == NAMED:
            ((name, given),) = decoded.items()
            texts = [f"{parameter}={value!r}" for parameter, value in dict(given).items()]
            return f"{name}({', '.join(texts)})"
        name, *arguments = decoded
        return f"{name}({', '.join(map(repr, arguments))})"
    return repr(call)


def _cut(text: str) -> str:
    return text.encode()[:TEXT_BYTES].decode(errors="ignore")
