"""Remembers when this process has led, and so whose results the clients have received."""

from collections import deque
from typing import Final

from paxos.messages import MAX_NUMBER

MAX_TERMS: Final = 16


class Terms:
    """The periods in which this process has led."""

    def __init__(self, *, is_leading: bool) -> None:
        self.is_leading = is_leading
        """Only then does the node answer commands."""

        self.answered_below = 0
        """The slot after the last one in which it has answered a command with a success."""

        self._first = 0
        """The first slot of the current or next term that no earlier leader can have chosen."""

        self._ended: deque[range] = deque(maxlen=MAX_TERMS)

    @property
    def led(self) -> list[range]:
        """The slots that were new while it led. The range of the current term has no end yet."""
        if self.is_leading:
            return [*self._ended, range(self._first, MAX_NUMBER + 1)]
        return list(self._ended)

    def inherit(self, below: int) -> None:
        """Record that an earlier leader may have chosen the slots below this one."""
        self._first = max(self._first, below)

    def begin(self, chosen_below: int) -> None:
        """Start a term."""
        self.is_leading = True
        self.inherit(chosen_below)

    def end(self, applied_below: int) -> None:
        """End the current term. Another leader answers the entries that are not applied yet."""
        self.is_leading = False
        if self._first < applied_below:
            self._ended.append(range(self._first, applied_below))

    def forget(self, applied_below: int) -> None:
        """Start over, because a peer's snapshot has replaced the results of this process."""
        self.answered_below = 0
        self._ended.clear()
        self.inherit(applied_below)
