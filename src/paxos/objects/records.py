"""The parts of the replicated state of objects. A field with `Since` came with that version."""

from typing import Annotated  # no future annotations: their texts take longer to read

from msgspec import Struct

from paxos.state_machine._typed.schemas import Since


class Stored(Struct, forbid_unknown_fields=True):
    """One object."""

    kind: str
    """Its type, as programs declare it: `dict[str, int]`, say."""

    entries: dict[bytes, bytes] = {}
    changed: int = 0
    """The number of its latest change."""

    dropped: int = 0
    """The number of its latest change that is no longer kept."""

    first: int = 0
    """The number of a queue's first item. Items stand under their numbers."""

    end: int = 0
    """The number of a queue's next item."""

    leased: Annotated[dict[bytes, int], Since(2)] = {}
    """The keys that end with a lease, and its number."""


class RawChange(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """One change of one object."""

    number: int
    name: str
    key: bytes | None
    """None if the object was deleted, and all its keys with it."""

    value: bytes | None
    """None if the key was removed."""


class Watched(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """An object, and the last of its changes that a watcher knows."""

    name: str
    kind: str
    number: int


class Page(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Some entries of an object: the answer to `page` or `view`."""

    number: int
    """The number of the latest change that the entries reflect."""

    start: int
    """Which position to ask for next, or 0 after the last page."""

    entries: list[tuple[bytes, bytes]]


class Taken(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """An item that was taken from a queue. It returns unless the program finishes it."""

    token: int
    queue: str | None
    """None if the queue was deleted meanwhile."""

    item: bytes


class LockLease(Struct, forbid_unknown_fields=True):
    """The sign of life of one program. All that it claims ends with it."""

    length: int
    """In milliseconds, as `ends`."""

    ends: int | None = None
    """In the log's time. None until the next tick, because some of what it adds had passed before.
    """

    claims: dict[int, str] = {}
    """The locks that it holds or waits for, by the number of the claim. Those who wait for an item
    of a queue stand in a line of their own, too: see `line_of`."""

    taken: Annotated[dict[int, Taken], Since(2)] = {}
    """The items of queues that it has taken, by the number of the claim."""

    objects: Annotated[dict[str, None], Since(2)] = {}
    """The objects in which it has set keys under version 2. See `LeaseStore.owned`."""


class Claim(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A program that holds a lock, or waits for it."""

    lease: int
    number: int
    note: str
    """A text for others, such as an address."""

    token: int
    """Higher than that of each earlier holder of any lock. 0 while it waits."""
