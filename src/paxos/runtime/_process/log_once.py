"""Suppression of repeated log messages."""

from collections.abc import Callable


def log_once(emit: Callable[[str], None]) -> Callable[[str], None]:
    """Wrap `emit` so that it skips a message equal to the previous one.

    For example, a member that lost its disk has every envelope rejected, twenty times a second,
    until it is replaced.
    """
    last = ""

    def emit_once(text: str) -> None:
        nonlocal last
        if text != last:
            last = text
            emit(text)

    return emit_once
