"""Formats commands that a user can paste."""

import re
import shlex
import sys
from collections.abc import Iterable


def shell_command(words: Iterable[str], platform: str = sys.platform) -> str:
    """Join words for this platform's shells. cmd.exe knows only double quotes."""
    if platform != "win32":
        return shlex.join(words)
    return " ".join(word if re.fullmatch(r"[\w+:./\\-]+", word) else f'"{word}"' for word in words)
