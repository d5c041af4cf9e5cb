"""Keeps text from users and peers from controlling the terminal, or forging a line."""

import logging
import re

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
