"""Keeps `git add -A` away from keys and data."""

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

GITIGNORE: Final = ".gitignore"


def hide_directory_from_git(directory: Path) -> None:
    """Let a new directory of keys or data ignore itself, as a virtual environment does."""
    # A node must not fail for this, and the owner's own file stays as it is.
    with suppress(OSError), (directory / GITIGNORE).open("x", encoding="utf-8") as file:
        file.write("*\n")


def hide_file_from_git(path: Path) -> None:
    """Add a file to the `.gitignore` beside it, unless that lists it already. Raises `OSError`."""
    pattern = b"/" + re.sub(rb"[\\*?\[ ]", rb"\\\g<0>", os.fsencode(path.name))
    with path.with_name(GITIGNORE).open("a+b") as file:
        file.seek(0)
        earlier = file.read()
        if {b"*", pattern}.isdisjoint(earlier.splitlines()):
            separator = b"\n" if earlier and not earlier.endswith(b"\n") else b""
            file.write(separator + pattern + b"\n")
