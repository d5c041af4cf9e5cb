"""Makes SQLite's date functions read the log's time instead of the host's."""

from collections.abc import Container, Sequence
from datetime import datetime
from typing import Final

from paxos.sqlite._language.rules import DATE_FUNCTIONS, NOW, SUBSECONDS, word_in
from paxos.sqlite._language.sql import calls_in

_EQUIVALENTS: Final[dict[str, tuple[str, tuple[str, ...]]]] = {
    "current_date": ("date", ()),
    "current_time": ("time", ()),
    "current_timestamp": ("datetime", ()),
    NOW: ("strftime", ("%Y-%m-%d %H:%M:%f",)),
}


def reads_clock(name: str, arguments: Sequence[object]) -> bool:
    """Whether this call of a function needs the present time."""
    if name not in DATE_FUNCTIONS:
        return name in _EQUIVALENTS
    words = [word_in(argument) for argument in arguments[DATE_FUNCTIONS[name] :]]
    return not words or words[0] in SUBSECONDS or b"now" in words


def at_time(name: str, arguments: Sequence[object], now: datetime) -> tuple[str, list[object]]:
    """Return a call that has the result that a call which `reads_clock` has at this UTC time."""
    name, arguments = _EQUIVALENTS.get(name, (name, arguments))
    text = now.replace(tzinfo=None).isoformat(" ", "milliseconds")
    position = DATE_FUNCTIONS[name]
    rest = [text if word_in(it) == b"now" else it for it in arguments[position:]]
    if not rest or word_in(rest[0]) in SUBSECONDS:
        rest.insert(0, text)
    return name, [*arguments[:position], *rest]


def with_explicit_time(sql: str, functions: Container[str]) -> str:
    """Replace the literal 'now' in calls of these functions with a call of `NOW`.

    A function cannot tell whether an index has called it, which must never read the clock.
    """
    spans = [
        token.span()
        for call in calls_in(sql)
        if call.name in functions
        for token in call.arguments
        if token[0].lower() == "'now'"
    ]
    for start, end in sorted(spans, reverse=True):
        sql = f"{sql[:start]} {NOW}(){sql[end:]}"
    return sql


def why_ambiguous(name: str) -> str:
    """Return why 'now' is refused for a function that an index may be calling."""
    return (
        f"{name}() with 'now' is refused here, because an index or a generated column of the "
        f"table calls {name}(): write CURRENT_TIMESTAMP instead of 'now'"
    )
