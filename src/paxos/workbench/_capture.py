"""Captures what a student's code prints or logs."""

import logging
import os
import sys
from collections.abc import Generator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from pathlib import Path
from typing import TextIO, cast

_targets: list[TextIO] = []


class _Relay:
    """Stands in for a standard stream. A log handler keeps its stream, so it must not be fixed."""

    def __getattr__(self, name: str) -> object:
        return getattr(_targets[-1] if _targets else sys.stderr, name)


@contextmanager
def output_to(target: TextIO) -> Generator[None]:
    """Redirect both standard streams, and all references to them from an earlier such block."""
    relay = cast("TextIO", _Relay())
    _targets.append(target)
    try:
        with redirect_stdout(relay), redirect_stderr(relay):
            yield
    finally:
        _targets.pop()


@contextmanager
def without_output() -> Generator[None]:
    """Discard all output. Logging is turned off, because it is slow, and may go to a file."""
    level = logging.root.manager.disable
    logging.disable()
    try:
        with Path(os.devnull).open("w", encoding="utf-8") as null, output_to(null):
            yield
    finally:
        logging.disable(level)
