"""The pages of README and docs/, for the tests that compare them with the code."""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), ROOT / "benchmarks/README.md"])

SELF_EXPLANATORY = Path(__file__).with_name("self-explanatory-messages.txt")
"""Each line quotes a message that states its cause and remedy, and so has no row in the manual."""


def tables(page: str) -> dict[str, list[list[str]]]:
    """The cells of all table rows of a page, headers left out, by the heading above them."""
    found: dict[str, list[list[str]]] = {}
    heading = ""
    lines = (ROOT / "docs" / page).read_text().splitlines()
    for number, line in enumerate(lines):
        if line.startswith("#"):
            heading = line.lstrip("# ")
        is_header = lines[number + 1 : number + 2] and lines[number + 1].startswith(("|--", "| --"))
        if line.startswith("| ") and not is_header:
            cells = re.split(r"(?<!\\)\|", line)[1:-1]
            row = [cell.strip().replace("\\|", "|") for cell in cells]
            found.setdefault(heading, []).append(row)
    return found


def code_in(cell: str) -> list[str]:
    """Return the code spans in a cell."""
    return re.findall(r"`([^`]+)`", cell)


def headings(page: Path) -> list[str]:
    """Return the headings of a page, with only the text of their links."""
    text = re.sub(r"^```.*?^```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)
    found = re.findall(r"^#+ (.+)$", text, flags=re.MULTILINE)
    return [re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", heading) for heading in found]
