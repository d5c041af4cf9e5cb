"""Which functions an old call could not use, because the log had none of their results.

Each reason is part of a command's result, so never reword one.
"""

from collections.abc import Sequence
from typing import Final

from paxos.sqlite._language.rules import (
    BUILD,
    CLOCKS,
    DATE_FUNCTIONS,
    RANDOM,
    REFUSED_FUNCTIONS,
    SUBSECONDS,
    differs_between_nodes,
    word_in,
)

_HOST_WORDS: Final = {b"now", b"localtime", b"utc"}

_USE_THE_LOG: Final = (
    "pass the time as an argument. The log's time is not available in the first migration, or "
    "under `serve_log` without `with_objects`"
)


def why_refuse_call(name: str, arguments: Sequence[object]) -> str:
    """Return why a command or migration must not call one of the `CHECKED_FUNCTIONS`, or ""."""
    if name in REFUSED_FUNCTIONS or name in BUILD:
        return differs_between_nodes(f"{name}()")
    if name in RANDOM:
        return f"{differs_between_nodes(f'{name}()')}: pass a random argument"
    if name in CLOCKS:
        return f"{differs_between_nodes(name.upper())}: {_USE_THE_LOG}"
    words = [word_in(argument) for argument in arguments[DATE_FUNCTIONS[name] :]]
    if not words or words[0] in SUBSECONDS:
        words = [b"now"]
    for word in words:
        if word in _HOST_WORDS:
            call = f"{name}() with '{word.decode()}'"
            remedy = _USE_THE_LOG if word == b"now" else "store UTC, and convert it in a query"
            return f"{differs_between_nodes(call)}: {remedy}"
    return ""


def why_no_clock_yet(name: str) -> str:
    """Return why a call that `reads_clock` is refused in the first migration."""
    call = f"{name}() with 'now'" if name in DATE_FUNCTIONS else name.upper()
    return (
        f"{call} is refused in the first migration, which runs before the log has a time: move "
        "this statement into a second migration"
    )
