"""What a client remembers of its reads, so that a later write loses nothing that it did not know.

Only keys whose values have composites are remembered, and only by their hashes. Beyond the limits,
more keys count as read than were: keeping a field is safer than dropping it.
"""

from collections import OrderedDict
from itertools import count
from typing import Any, Final, NamedTuple

from paxos.objects._machine.state import digest_of
from paxos.objects._values.stored_coder import StoredCoder
from paxos.objects._values.value_tree import ValueNode, parse

MAX_KEYS: Final = 20_000
"""After this many keys, the oldest is forgotten, and all keys of its dict count as read."""

MAX_OBJECTS: Final = 10_000
"""After this many such dicts, all keys count as read."""

MAX_TREE_BYTES: Final = 1 << 19
"""The encoded size of the values with unknown fields whose Python objects are recognized."""

TREE_BYTES: Final = 256
"""What each of them counts in addition."""

KEY_CHECK_SECONDS: Final = 1.0
"""For how long writes rely on the finding that an object's keys have the fields of their class."""

NO_DIGEST: Final = b""


class PastRead(NamedTuple):
    """What is known about the value that a key had."""

    digest: bytes = NO_DIGEST
    """The hash of a value that had no unknown fields."""

    tree: ValueNode | None = None
    """The value with the Python objects that the caller got, if it had unknown fields."""


class _Read(NamedTuple):
    owner: int
    """The hash of the dict's name and of the classes that have read it."""

    number: int
    digest: bytes | None
    """None if the value could not be decoded."""


class PastReads:
    """The reads of one client. Mirrors call `note_key` from any thread."""

    def __init__(self) -> None:
        self._order = count()
        self._reads: OrderedDict[int, _Read] = OrderedDict()
        self._whole_objects: dict[int, int] = {}
        """The dicts with forgotten keys, each with the number of the latest such read."""

        self._deletions: dict[str, int] = {}
        """The reads of a dict with lower numbers came before this client deleted it."""

        self._trees: OrderedDict[int, ValueNode] = OrderedDict()
        self._tree_bytes = 0
        self._key_checks: dict[str, tuple[frozenset[Any], float]] = {}

    def note_key(self, name: str, key: bytes, coder: StoredCoder[Any]) -> None:
        """Record that the caller has seen the value of a key."""
        if coder.classes:
            self._note(name, key, coder, NO_DIGEST)

    def note_value(
        self, name: str, key: bytes, coder: StoredCoder[Any], data: bytes, value: object
    ) -> None:
        """Record that the caller has `value`, which is stored as `data`."""
        is_same = not coder.codec.has_models and coder.is_encoding_of(data, value)
        has_unknown = not is_same and coder.has_unknown_fields(data)
        place = self._note(name, key, coder, NO_DIGEST if has_unknown else digest_of(data))
        self._drop_tree(place)
        if has_unknown:
            self._trees[place] = parse(coder.type, data, value)  # before the caller changes it
            self._tree_bytes += TREE_BYTES + len(data)
            while self._tree_bytes > MAX_TREE_BYTES:
                self._drop_tree(next(iter(self._trees)))

    def note_digest(self, name: str, key: bytes, coder: StoredCoder[Any], data: bytes) -> None:
        """Record that a key has a value without unknown fields."""
        self._note(name, key, coder, digest_of(data))

    def note_failure(self, name: str, key: bytes, coder: StoredCoder[Any]) -> None:
        """Record that a value could not be decoded, so that a write can replace it."""
        if coder.classes:
            self._note(name, key, coder, None)

    def find(self, name: str, key: bytes, coder: StoredCoder[Any]) -> PastRead | None:
        """Return the last read of a key with the same classes, or None if a write is blind."""
        owner = hash((name, coder.classes))
        place = hash((owner, key))
        deleted_at = self._deletions.get(name, -1)
        read = self._reads.get(place)
        if read is None:
            is_read = self._whole_objects.get(owner, -1) > deleted_at
            return PastRead() if is_read or len(self._whole_objects) >= MAX_OBJECTS else None
        if read.digest is None or read.number < deleted_at:
            return None
        return PastRead(read.digest, self._trees.get(place))

    def note_deletion(self, name: str) -> None:
        """Record that this client has deleted an object, so that its next writes are blind."""
        if len(self._deletions) >= MAX_OBJECTS:
            self._deletions.clear()
        self._deletions[name] = next(self._order)
        self.forget_keys_fit(name)

    def _note(self, name: str, key: bytes, coder: StoredCoder[Any], digest: bytes | None) -> int:
        owner = hash((name, coder.classes))
        place = hash((owner, key))
        self._reads[place] = _Read(owner, next(self._order), digest)
        if len(self._reads) > MAX_KEYS:
            _, oldest = self._reads.popitem(last=False)
            if len(self._whole_objects) < MAX_OBJECTS:
                latest = self._whole_objects.get(oldest.owner, 0)
                self._whole_objects[oldest.owner] = max(latest, oldest.number)
        return place

    def _drop_tree(self, place: int) -> None:
        tree = self._trees.pop(place, None)
        if tree is not None:
            self._tree_bytes -= TREE_BYTES + len(tree.data)

    # The fields of stored keys.

    def note_keys_fit(self, name: str, coder: StoredCoder[Any], now: float) -> None:
        """Record that an object has keys, and that they have the fields of this coder's classes."""
        if len(self._key_checks) >= MAX_OBJECTS:
            self._key_checks.clear()
        self._key_checks[name] = coder.classes, now + KEY_CHECK_SECONDS

    def forget_keys_fit(self, name: str) -> None:
        """Make the next write check an object's keys again."""
        self._key_checks.pop(name, None)

    def do_keys_fit(self, name: str, coder: StoredCoder[Any], now: float) -> bool:
        """Whether `note_keys_fit` still holds."""
        classes, until = self._key_checks.get(name, (None, now))
        return classes == coder.classes and now < until
