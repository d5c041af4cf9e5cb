"""Turns the slots of the history into the calls that have taken effect in them."""

from collections.abc import Iterator
from contextlib import suppress
from itertools import zip_longest
from typing import Any, Final, NamedTuple

from msgspec import msgpack

from paxos._wire.history import SlotHistory
from paxos.cli._history import changes
from paxos.cli._history.changes import ShownChange, Words, brief, untyped
from paxos.codec._decision import UNREADABLE
from paxos.state_machine._calls.sessions import (
    SUCCESSES,
    CallerName,
    ClientRequest,
    RecordPart,
    Verdict,
    decode_requests,
)
from paxos.state_machine._fenced_calls import is_for_objects, without_fences
from paxos.state_machine._inspection.logged_calls import typed_name_of
from paxos.state_machine._once.applier import joined_record, name_of_cause
from paxos.state_machine._once.records import (
    ClientCall,
    DueTimer,
    RecordStep,
    decode_record,
)
from paxos.state_machine._once.trail import Applied, AppliedStep
from paxos.state_machine._operator.outline import Outline
from paxos.state_machine._types.versions import OBJECTS_MARK

_WRAPPERS: Final = frozenset({"guarded", "fenced", "while_leased"})
"""These commands of the objects run the one in their last argument."""

_TICKS: Final = frozenset({"elapse", "elapse_after", "elapse_at"})

_UPKEEP: Final = _TICKS | {"record_time", "record_clocks", "renew", "open_lease", "identify"}
"""These are never shown, unless they change a key."""

_BESIDE_KEYS: Final = frozenset({"append_later", "append_attempted", "cancel", "set_ttl"})
"""These change data that has no key, so the call is shown instead."""


class LoggedCall(NamedTuple):
    """A run of a command."""

    name: str
    """Empty if the log does not have it."""

    changes: list[ShownChange]
    outcome: str
    """"succeeded", "failed", or "unknown" if the node has no trail."""

    caller: CallerName | None = None
    timer: str = ""
    is_own: bool = False
    """Whether the cluster has run it by itself."""

    is_change: bool = True
    """False if it is known to have changed nothing."""


class EarlierPartsError(Exception):
    """A record has begun before the first slot that was read."""


class CallReader:
    """Reads consecutive slots, because a large record takes several."""

    def __init__(self, words: Words) -> None:
        """Only the changes at this path are described."""
        self.has_seen_record = False
        self._words = words
        self._parts: list[RecordPart] = []

    def skip(self, slot: SlotHistory) -> None:
        """Only collect the parts of records."""
        for request in decode_requests(slot.commands):
            if isinstance(request, RecordPart):
                self._join(request)

    def read(self, slot: SlotHistory, outline: Outline) -> Iterator[tuple[int, LoggedCall]]:
        """Yield the calls of the next slot, with numbers that are the same on each node."""
        requests = decode_requests(slot.commands)
        number = 0
        for request, applied in zip_longest(requests, slot.applied or ()):
            for call in self._calls_in(request, applied, outline):
                if call is not None:
                    yield number, call
                number += 1

    def _join(self, part: RecordPart) -> bytes | None:
        self.has_seen_record |= part.index == 0
        return joined_record(self._parts, part)

    def _calls_in(
        self, request: object, applied: Applied | None, outline: Outline
    ) -> Iterator[LoggedCall | None]:
        """Yield None for a call that had no effect, because it was void or a retry."""
        if applied is not None and applied.timer is not None:
            yield self._of_command(applied.timer.call, applied)._replace(timer=applied.timer.name)
        elif isinstance(request, ClientRequest):
            yield self._of_request(request, applied)
        elif isinstance(request, RecordPart):
            yield from self._of_part(request, applied, outline)

    def _of_part(
        self, part: RecordPart, applied: Applied | None, outline: Outline
    ) -> Iterator[LoggedCall | None]:
        data = self._join(part)
        # Even the steps of a void record have numbers.
        if part.index == part.count - 1 and not self.has_seen_record:
            raise EarlierPartsError
        if data is None:
            return
        steps = decode_record(data).steps
        for step, taken in zip_longest(steps, () if applied is None else applied.steps):
            is_void = applied is not None and (taken is None or taken.replaced is None)
            yield None if is_void else self._of_step(step, taken, outline)

    def _of_step(self, step: RecordStep, taken: AppliedStep | None, outline: Outline) -> LoggedCall:
        words = self._words
        replaced = None if taken is None else taken.replaced
        found = [
            *changes.of_tree(step.changes, replaced, outline, words),
            *changes.of_statements(step.statements, words),
            *changes.of_effects(step.effects, words),
        ]
        outcome = "unknown" if taken is None else _outcome_of(step.verdict)
        cause = step.cause
        timer = ""
        if isinstance(cause, DueTimer):
            timer = f"{cause.attribute}[{brief(untyped(cause.key))}]"
        return LoggedCall(
            name_of_cause(cause),
            found,
            outcome,
            caller=None if taken is None else taken.caller,
            timer=timer,
            is_own=not isinstance(cause, ClientCall),
            is_change=bool(step.changes or step.statements or step.effects),
        )

    def _of_request(self, request: ClientRequest, applied: Applied | None) -> LoggedCall | None:
        has_run = applied is None or applied.verdict in {*SUCCESSES, Verdict.REJECTED}
        if not has_run or (applied is not None and applied.is_repeated):
            return None
        if is_for_objects(request.command):
            return self._of_objects(request.command.removeprefix(OBJECTS_MARK), applied)
        return self._of_command(without_fences(request.command), applied)

    def _of_command(self, command: bytes, applied: Applied | None) -> LoggedCall:
        """Describe a call that runs on every node. Even a rejected one may keep its changes."""
        name, arguments = _decoded(command)
        found = [
            *changes.of_call(name, [*map(_as_json, arguments)], self._words),
            *changes.of_objects([] if applied is None else applied.changes, self._words),
        ]
        return _call(name, found, applied)

    def _of_objects(self, command: bytes, applied: Applied | None) -> LoggedCall | None:
        name, arguments = _decoded(command)
        while name in _WRAPPERS and arguments and isinstance(arguments[-1], bytes):
            name, arguments = _decoded(arguments[-1])
        if applied is not None and applied.changes:
            found = [*changes.of_objects(applied.changes, self._words)]
            call = _call("objects.tick" if name in _TICKS else f"objects.{name}", found, applied)
            return call._replace(is_own=name in _TICKS)
        if name in _UPKEEP:
            return None
        values = [untyped(it) if isinstance(it, bytes) else _as_json(it) for it in arguments]
        call = _call(f"objects.{name}", [*changes.of_call(name, values, self._words)], applied)
        is_beside_keys = name in _BESIDE_KEYS and call.outcome == "succeeded"
        return call._replace(is_change=applied is None or is_beside_keys)


def _call(name: str, found: list[ShownChange], applied: Applied | None) -> LoggedCall:
    if applied is None:
        return LoggedCall(name, found, "unknown")
    return LoggedCall(name, found, _outcome_of(applied.verdict), applied.caller)


def _outcome_of(verdict: Verdict) -> str:
    return "succeeded" if verdict in SUCCESSES else "failed"


def _decoded(command: bytes) -> tuple[str, list[Any]]:
    """Return the name and the arguments of a call. That of a machine on bytes has neither."""
    if name := typed_name_of(command):
        with suppress(*UNREADABLE, TypeError):
            call = msgpack.decode(command)
            return name, [*call.values()] if isinstance(call, dict) else call[1:]
    return name or "apply", [command]


def _as_json(value: object) -> object:
    """Show bytes as text if they are, as the key-value store does."""
    if isinstance(value, bytes):
        with suppress(UnicodeDecodeError):
            return value.decode()
    return untyped(msgpack.encode(value))
