"""Keeps text from users and peers from controlling the terminal, or forging a line."""

import logging
import os
import re
import sys

from paxos._printable import escape_record, printable


def with_indented_lines(text: str) -> str:
    """Escape each newline that would begin an unindented line. An error may quote indented code."""
    return re.sub(r"\n(?!\n? )", r"\\n", text)


class PrintableFormatter(logging.Formatter):
    """Formats log records without control characters. Only a traceback adds lines."""

    def format(self, record: logging.LogRecord) -> str:
        """Format the record, and escape its control characters."""
        escape_record(record)  # it may come from the application
        return printable(super().format(record))


def discard_output() -> None:
    """Redirect standard output to the null device."""
    if getattr(sys, "stdout", None) is None:  # it was closed
        return
    devnull = os.open(os.devnull, os.O_WRONLY)
    os.dup2(devnull, sys.stdout.fileno())
    os.close(devnull)
