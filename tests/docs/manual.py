"""Extracts the commands of a page, for the tests that run its procedures as written."""

from __future__ import annotations

import re
from itertools import pairwise
from pathlib import Path

from markdown_it import MarkdownIt


def blocks_of(page: Path) -> dict[str, list[str]]:
    """Return the indented and fenced blocks under each heading. Sybil runs those in Python."""
    found: dict[str, list[str]] = {}
    heading = ""
    for previous, token in pairwise(MarkdownIt().parse(page.read_text())):
        if previous.type == "heading_open":
            heading = token.content
        elif token.type in {"code_block", "fence"} and token.info != "python":
            found.setdefault(heading, []).append(token.content)
    return found


def commands_in(block: str) -> list[str]:
    """Return the commands of a block, without comments. Beside prompts, other lines are output."""
    lines = re.sub(r"\s*\\\n\s*", " ", block).splitlines()
    if block.startswith("$ "):
        lines = [line.removeprefix("$ ") for line in lines if line.startswith("$ ")]
    commands = [re.sub(r"(^|\s)#.*", "", line).strip() for line in lines]
    return [command for command in commands if command]


def advice_in(message: str, program: str = "paxos") -> list[str]:
    """Return the commands that a message suggests: in backticks, or after a colon to the end."""
    pattern = rf"`({program} [^`]+)`|: ({program} [^`\n]+)$"
    return [quoted or last for quoted, last in re.findall(pattern, message, re.MULTILINE)]
