"""Escapes control characters, so that text from users and peers cannot control the terminal."""

import logging
import re
from typing import Final

CONTROL: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")
"""Control characters, line separators, and characters that reverse the direction of text."""


def printable(text: str, keep: str = "\n\t") -> str:
    """Replace each control character that is not in `keep` with its Python escape sequence."""

    def escape(match: re.Match[str]) -> str:
        character = match[0]
        if character in keep:
            return character
        return ascii(character).strip("'")

    return CONTROL.sub(escape, text)


class PrintableFormatter(logging.Formatter):
    """Formats log records without control characters."""

    def format(self, record: logging.LogRecord) -> str:
        """Format the record, and escape its control characters."""
        return printable(super().format(record))
