"""Tells what a running command has changed, without calling the user's `__eq__`."""

from typing import Any

from msgspec.msgpack import encode

from paxos.codec._decision import UNREADABLE
from paxos.state_machine._classic.journal import MISSING, Journal, State, Step

_DICT: type[dict[Any, Any]] = dict
_LIST: type[list[Any]] = list


def encoding_of(value: object) -> bytes:
    """Encode a value for a comparison. Return b"" for an invalid one."""
    try:
        return encode(value)
    except (AttributeError, TypeError, OverflowError, *UNREADABLE):
        return b""


def has_changed(state: State, before: State, journal: Journal) -> bool:
    """Whether the command has changed the attributes, or has used its timers or outboxes."""
    if any(_differs(state.get(name), old) for name, old in before.items()):
        return True
    for shape, composite, fields, _ in journal.composites:
        for name, old in zip(shape.fields, fields, strict=True):
            if _differs(getattr(composite, name, MISSING), old):
                return True
    return any(map(_is_change, journal.undo))


def _differs(new: object, old: object) -> bool:
    return new is not old and encoding_of(new) != encoding_of(old)


def _is_change(step: Step) -> bool:
    """Whether a step would undo anything. Merely reading an opaque item replaces it by a copy."""
    undo, container, *arguments = step
    if undo is _DICT.__setitem__:
        key, old = arguments
        return _differs(_DICT.get(container, key, MISSING), old)
    if undo is _LIST.__setitem__:
        place, old = arguments
        return _differs(_LIST.__getitem__(container, place), old)
    return True
