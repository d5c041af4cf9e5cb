"""Suppression of repeated log messages."""

from collections.abc import Callable


def log_once(say: Callable[[str], None]) -> Callable[[str], None]:
    """Wrap `say` so that it skips a text that equals the last one.

    For example, a member that lost its disk is refused with each of its envelopes, twenty times a
    second, until it is replaced.
    """
    last = ""

    def say_once(text: str) -> None:
        nonlocal last
        if text != last:
            last = text
            say(text)

    return say_once
