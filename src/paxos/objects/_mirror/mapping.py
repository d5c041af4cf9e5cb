"""The read-only mapping that `Dict.mirror` returns."""

import weakref
from collections.abc import Callable, ItemsView, Iterator, Mapping, ValuesView
from typing import Any, NoReturn

from paxos.errors import MisuseError
from paxos.objects._machine.many_keys import SAMPLES
from paxos.objects._mirror.entries import LocalEntries
from paxos.objects._mirror.follower import Follower
from paxos.objects._values.decoding import DecodeError, OnError, decode_key, decode_value, report
from paxos.objects._values.key_classes import why_keys_are_missed
from paxos.objects._values.stored_coder import StoredCoder


class Mirror[K, V](Mapping[K, V]):
    """A read-only, local copy of a dict, which stays current. Get one with `Dict.mirror`.

    Reads send nothing, need no `await`, and are safe in any thread. Each sees a state that the dict
    once had, but two reads may see different ones. `copy`, `items` and `values` each return one
    state, which does not change later.

    Every read decodes its value again, and raises `DecodeError` if that fails. Until a mirror
    with `wait` has loaded, every read but `is_connected` raises `UnreachableError`.
    """

    def __init__(
        self,
        name: str,
        coders: tuple[StoredCoder[Any], ...],
        follower: Follower,
        note_read: Callable[[bytes], None],
        before_read: Callable[[], None] = lambda: None,
    ) -> None:
        """Show the entries of `follower`. Only `Dict.mirror` calls this."""
        self._name = name
        self._key: StoredCoder[K] = coders[0]
        self._value: StoredCoder[V] = coders[1]
        self._follower = follower
        self._note_read = note_read
        self._before_read = before_read
        weakref.finalize(self, follower.stop).atexit = False

    def __repr__(self) -> str:
        return f"<mirror of {self._name!r}>"

    def __reduce__(self) -> NoReturn:
        raise MisuseError("a mirror cannot be pickled or copied: pass its dict, or its `copy()`")

    @property
    def is_connected(self) -> bool:
        """Whether the mirror is receiving changes. If not, it keeps its last contents.

        This becomes false within about 10 seconds of an outage, or the cluster's `timeout` if that
        is longer. It is true again once the mirror has caught up.
        """
        self._before_read()
        return self._follower.is_connected

    def __getitem__(self, key: K) -> V:
        found = self._find(key)
        if found is None:
            raise KeyError(key)
        stored_key, data = found
        value = decode_value(self._name, key, self._value, data)
        self._note_read(stored_key)
        return value

    def __contains__(self, key: object) -> bool:
        return self._find(key) is not None

    def __len__(self) -> int:
        return self._entries().size()

    def __iter__(self) -> Iterator[K]:
        stored_keys = self._entries().copy()
        return (decode_key(self._name, self._key, key, is_hashed=True) for key in stored_keys)

    def copy(self, *, on_error: OnError = None) -> dict[K, V]:
        """Return the contents at one point in time, as a Python dict.

        Args:
            on_error: Omit entries that cannot be decoded, and call this with each `DecodeError`.
                By default, the first one is raised.
        """
        contents: dict[K, V] = {}
        for stored_key, data in self._entries().copy().items():
            try:
                key = decode_key(self._name, self._key, stored_key, is_hashed=True)
                contents[key] = decode_value(self._name, key, self._value, data)
                self._note_read(stored_key)
            except DecodeError as error:
                report(error, on_error)
        return contents

    def items(self) -> ItemsView[K, V]:
        """Return the keys and values at one point in time."""
        return self.copy().items()

    def values(self) -> ValuesView[V]:
        """Return the values at one point in time."""
        return self.copy().values()

    def _entries(self) -> LocalEntries:
        self._before_read()
        self._follower.check_loaded()
        return self._follower.entries

    def _find(self, key: Any) -> tuple[bytes, bytes] | None:
        """Return an encoded entry. As in any mapping, a key of another type is missing."""
        entries = self._entries()
        try:
            given = self._key.encode(key, to_store=False, is_key=True)
        except MisuseError:
            return None
        # Old data may have a key in the form it was given.
        stored_key = given if entries.get(given) else self._key.canonical(given)
        data = entries.get(stored_key)
        if data is not None:
            return stored_key, data
        if self._key.classes:
            reason = why_keys_are_missed(self._key, entries.some_keys(SAMPLES))
            if reason:
                raise MisuseError(f"{self._name!r}: {reason}")
        return None
