"""Random clicks always produce a page, and its link reproduces that page."""

from __future__ import annotations

import re
from html import unescape
from random import Random

import pytest

from lab.reader import Reader
from variants import first_quick

STARTS = (
    "start",
    "start log",
    "lesson 3",
    "without adopts-a-vote",
    "start 25-a-hung-disk-ends-leadership",
)
VALUES = ("tea", "", "a b c", "<i>&amp;</i>", '"\\', "\n", "x" * 1024, "é🍵")


def clicks(reader: Reader) -> list[str]:
    """Everything that the page offers."""
    return [unescape(each) for each in re.findall(r'data-do="([^"]*)"', reader.html)]


@pytest.mark.parametrize("seed", first_quick(range(len(STARTS)), 4))
def test_random_clicks_are_answered(seed: int) -> None:
    random = Random(seed)
    reader = Reader(random.choice([390, 1280])).do(STARTS[seed % len(STARTS)])
    for _ in range(25):
        offered = [
            each for each in clicks(reader) if not each.startswith(("start", "without", "lesson"))
        ]
        action = random.choice(offered)
        value = f"{random.randrange(-1, 30)}" if action == "go" else random.choice(VALUES)
        if action.startswith("write"):
            value = f"tea = {value}"
        has_field = action == "go" or action.startswith(("propose", "write"))
        reader.do(action, value if has_field else "")
        assert "</main>" in reader.html, (seed, action)
    reader.do("close")
    again = Reader(reader.width).do("link", reader.link)
    if reader.state.get("paper"):  # the browser remembers this, not the link
        again.do("terms")
    assert (again.headline, again.link) == (reader.headline, reader.link), seed
