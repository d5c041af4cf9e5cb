"""The messages that this process has finished, but that a lost lease may bring back."""

from collections import OrderedDict
from typing import Final, TypeAlias

MessageID: TypeAlias = tuple[str, str]
"""A stored queue, and the delivery tag that the sender chose. A retry has a new tag."""

_CAPACITY: Final = 10_000
"""A message returns to the front of its queue, so only the latest ones matter."""


class FinishedMessages:
    """A bounded set, which outlives connections and clients."""

    def __init__(self) -> None:
        self._messages: OrderedDict[MessageID, None] = OrderedDict()

    def __contains__(self, message: MessageID) -> bool:
        return message in self._messages

    def add(self, message: MessageID) -> None:
        """Remember a message, and evict the oldest if the set is full."""
        self._messages[message] = None
        if len(self._messages) > _CAPACITY:
            self._messages.popitem(last=False)

    def clear(self) -> None:
        """Forget all messages."""
        self._messages.clear()


finished_messages: Final = FinishedMessages()
