"""Serves `paxos state`. All pages of one *reading* show the state of the moment when it began."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from msgspec import msgpack

from paxos._engine.calls.long_poll import Query
from paxos._wire.rpc import Answered
from paxos.errors import MisuseError
from paxos.state_machine._calls.sessions import WHOLE_RESULTS, answered
from paxos.state_machine._errors import CommandError, words
from paxos.state_machine._once.recorded import Recorded
from paxos.state_machine._operator.calls import HAS_DATABASE, Page, ReadPage, decode_call
from paxos.state_machine._operator.listing import PAGE_LENGTH, pages_of
from paxos.state_machine._tree.nodes import LEAF_BYTES, Root
from paxos.state_machine._tree.tree import Shared
from paxos.timing import NEVER

MAX_READINGS: Final = 8
"""Each keeps old values in memory. A further one ends the one that has waited longest."""

MAX_PAUSE: Final = 60.0
"""Seconds for which a reading waits for the request of its next page."""

_ENDED: Final = (
    "the output is incomplete, because the node has restarted, or the output was paused for "
    f"{MAX_PAUSE:g} s, or over {MAX_READINGS} such reads ran at once: run the command again, and "
    "write to a file"
)


@dataclass
class _Reading:
    name: bytes
    words: list[str]
    state: Shared
    pages: Iterator[str]
    number: int = -1
    text: str = ""
    """The latest page, whose reply may get lost."""

    expires_at: float = NEVER


class Readings:
    """A page takes a few milliseconds of the event loop, however large the value is."""

    def __init__(self) -> None:
        self.open: dict[bytes, _Reading] = {}
        """By name, the least recently used first."""

        self._count = 0

    def answer(self, recorded: Recorded, query: Query, now: float) -> Answered:
        """Return the reply to a `ReadPage`."""
        page = partial(self._page, recorded, now)
        return Answered(query.number, answered(None, 0, page, query.payload, WHOLE_RESULTS))

    def expire(self, now: float) -> float:
        """End the readings that nobody continues, and return when the next one will end."""
        while self.open:
            oldest = next(iter(self.open.values()))
            if now < oldest.expires_at and len(self.open) <= MAX_READINGS:
                return oldest.expires_at
            self.open.pop(oldest.name).state.release()
        return NEVER

    def _page(self, recorded: Recorded, now: float, payload: bytes) -> bytes:
        _, read = decode_call(payload, ReadPage)
        if recorded.receipts is not None:
            raise CommandError(HAS_DATABASE)
        reading = self._continued(read) if read.reading else self._begun(recorded, read.words)
        is_last = True
        try:
            if read.page != reading.number:
                reading.text = next(reading.pages)
                reading.number = read.page
            is_last = len(reading.text) < PAGE_LENGTH
        except CommandError:
            raise
        except Exception as error:  # looking at the state must never stop a node
            raise CommandError(f"cannot show this value: {words(error)}") from error
        finally:
            if is_last:
                reading.state.release()
        if is_last:
            return msgpack.encode(Page(reading.text, b""))
        reading.expires_at = now + MAX_PAUSE
        self.open[reading.name] = reading
        self.expire(now)
        return msgpack.encode(Page(reading.text, reading.name))

    def _begun(self, recorded: Recorded, words: list[str]) -> _Reading:
        """Its name says which state it shows, because a retry may reach another node."""
        self._count += 1
        name = msgpack.encode((recorded.last, self._count))
        state = recorded.tree.share()
        return _Reading(name, words, state, _pages(recorded, state.root, words))

    def _continued(self, read: ReadPage) -> _Reading:
        reading = self.open.get(read.reading)
        if reading is None or reading.words != read.words:
            raise CommandError(_ENDED)
        if read.page not in {reading.number, reading.number + 1}:
            raise CommandError(_ENDED)
        return self.open.pop(read.reading)


def _pages(recorded: Recorded, root: Root, words: list[str]) -> Iterator[str]:
    """Like a query, this sees the initial value of an attribute that is not stored yet."""
    with suppress(MisuseError):  # a class that conflicts with the state is no reason to hide it
        root = root | recorded.blueprint.layout(root).additions(root, LEAF_BYTES)
    yield from pages_of(root, words)
