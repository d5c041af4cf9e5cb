"""A test driver that clicks, and sees only the rendered page."""

from __future__ import annotations

import json
import re
from html import unescape
from typing import Any

from paxos.lab.play import answer

LOG = "cluster log A B C seed=1 disks=1 window=4 batch=1\nrun 0.4\n"
"""A new log with A as its leader."""


class Reader:
    """A reader's page, without a browser."""

    def __init__(self, width: int = 1280) -> None:
        self.state: Any = None
        self.asked = ""
        self.html = ""
        self.link = "#"
        self.width = width
        self.site = ""
        self.copy = ""
        self.do("link")

    def do(self, action: str, value: str = "") -> Reader:
        """Send an action, whether or not the page offers it."""
        self.asked = action
        asked = {"do": action, "value": value, "state": self.state, "width": self.width}
        told = json.loads(answer(json.dumps(asked | {"site": self.site})))
        self.copy = told["copy"]
        self.state, self.html, self.link = told["state"], told["html"], told["link"]
        return self

    def click(self, words: str) -> Reader:
        """Click the first button that says these words."""
        for action, inside in re.findall(
            r'<button[^>]*data-do="([^"]*)"[^>]*>(.*?)</button>', self.html, re.DOTALL
        ):
            if words in unescape(re.sub(r"<[^>]*>", "", inside)):
                return self.do(unescape(action))
        raise AssertionError(f"no button says {words!r}")

    @property
    def headline(self) -> str:
        """The sentence at the top."""
        return self._first(r'<p class="now[^>]*>(.*?)</p>')

    @property
    def hint(self) -> str:
        """What stands below it."""
        return self._first(r'<p class="hint[^>]*>(.*?)</p>')

    @property
    def comparison(self) -> str:
        """What stands between two runs, without its button."""
        text = self._first(r'<main class="beside".*?<p class="hint">(.*?)</p>')
        return text.replace("Continue with all rules", "")

    @property
    def place(self) -> tuple[int, int]:
        """The step that is shown, and the last one."""
        at, last = self._first(r"<output>(.*?)</output>").split(" / ")
        return int(at), int(last)

    def _first(self, pattern: str) -> str:
        found = re.search(pattern, self.html, re.DOTALL)
        assert found is not None, pattern
        return unescape(re.sub(r"<[^>]*>", "", found[1])).lstrip()
