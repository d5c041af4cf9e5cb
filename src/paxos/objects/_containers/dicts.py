"""Replicated dicts."""

import asyncio
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Callable,
    Iterable,
    Iterator,
    Mapping,
    Sized,
)
from contextlib import aclosing, suppress
from datetime import timedelta
from functools import partial
from typing import (
    TYPE_CHECKING,
    Any,
    ClassVar,
    Final,
    NamedTuple,
    NoReturn,
    cast,
    overload,
)

from msgspec.msgpack import encode

from paxos.errors import MisuseError
from paxos.objects._client.deadlines import no_change_error, one_deadline, waiting_for_change
from paxos.objects._client.fences import SCOPES, unfenced
from paxos.objects._containers.base import SharedObject, first_that_fit, paced
from paxos.objects._containers.changed import Changed
from paxos.objects._containers.lifetimes import PERMANENT, Lifetime, lifetime_of
from paxos.objects._leases.ephemeral_keys import KeyWrite
from paxos.objects._leases.lock_handle import Holding
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import LARGEST, digest_of, fingerprint
from paxos.objects._mirror.follower import Follower
from paxos.objects._mirror.mapping import Mirror
from paxos.objects._transactions.driver import Attempt, unknown_fields_of
from paxos.objects._values.decoding import (
    DecodeError,
    OnError,
    decode_key,
    decode_value,
    readable,
    report,
)
from paxos.objects._values.limits import HEADER_BYTES, check_name
from paxos.objects._values.past_reads import PastRead
from paxos.objects._values.stored_coder import StoredCoder
from paxos.objects._values.unknown_fields import UnknownFields, differs_only_in_defaults
from paxos.objects._waiting.reader import BATCH, batches
from paxos.objects._waiting.waits import Subject
from paxos.runtime._errors import UnreachableError
from paxos.state_machine._classes.application import Call
from paxos.state_machine._types.cached import cached_property
from paxos.state_machine._types.durations import milliseconds
from paxos.state_machine._types.equality import are_equal
from paxos.state_machine._types.serializers import Timeout, check_integer, check_seconds

ALWAYS_READABLE = (bool, bytes, int, str)
"""The types without constraints whose values every client can decode."""

NIL: Final = encode(None)
NOT_PAIRS: Final = "`update` takes a mapping, or pairs of a key and a value"


class Dict[K, V](SharedObject):
    """A replicated dict. Get one with `cluster.dict[str, int]("stock")`.

    Keys and values can have any supported type. Each call changes one key atomically.
    To change several together, use `ObjectCluster.transact`. Iterating yields the current keys.
    """

    word: ClassVar[str] = "dict"

    @overload
    async def get(self, key: K, default: None = None, *, stale: bool = False) -> V | None: ...
    @overload
    async def get[D](self, key: K, default: D, *, stale: bool = False) -> V | D: ...
    @one_deadline
    async def get[D](
        self, key: K, default: D | None = None, *, stale: bool = False
    ) -> V | D | None:
        """Return the value of a key.

        Args:
            key: The key to look up.
            default: What to return if the key is missing.
            stale: Allow a result that misses recent writes. This needs no quorum.

        Raises:
            DecodeError: This client cannot decode the value.
        """
        stored_key = await self._stored_key(key, stale=stale)
        data = await self._get(stored_key, stale=stale)
        if data is None:
            await self._confirm_missing(stale=stale)
            return default
        return self._value_read(key, stored_key, data)

    def _value_read(self, key: K, stored_key: bytes, data: bytes, *, is_removed: bool = False) -> V:
        """Decode a value for the caller, and remember the fields that this code does not know."""
        if not self._value.classes:
            return decode_value(self.name, key, self._value, data)
        value = self._decode(key, stored_key, data)
        if unknown_fields := unknown_fields_of(self._cluster):
            unknown_fields.read(self._name, stored_key, self._value, data, value)
            if not is_removed:
                self._note_read(stored_key)
        else:
            self._past_reads.note_value(self._name, stored_key, self._value, data, value)
        return value

    def _value_scanned(self, key: K, stored_key: bytes, data: bytes) -> V:
        """Like `_value_read`, but cheaper, because it remembers only the key."""
        value = self._decode(key, stored_key, data)
        self._note_read(stored_key)
        return value

    def _decode(self, key: K, stored_key: bytes, data: bytes) -> V:
        try:
            return decode_value(self.name, key, self._value, data)
        except DecodeError:
            self._past_reads.note_failure(self._name, stored_key, self._value)
            raise

    def _note_read(self, stored_key: bytes) -> None:
        self._past_reads.note_key(self._name, stored_key, self._value)

    async def get_many(self, keys: Iterable[K], *, stale: bool = False) -> dict[K, V]:
        """Return those of these keys that exist, with their values, in the order of `keys`.

        The values are from one point in time, however many there are.

        Args:
            keys: The keys to look up.
            stale: Allow a result that misses recent writes. This needs no quorum.

        Raises:
            DecodeError: This client cannot decode a value.
        """
        wanted = _distinct(keys)
        if self._key.is_exact and len(wanted) <= BATCH:
            stored_keys = [self._key.encode(key, to_store=False, is_key=True) for key in wanted]
        else:
            stored_keys = [await self._stored_key(key, stale=stale) async for key in paced(wanted)]
        found = await self._get_many(stored_keys, stale=stale)
        if None in found:
            await self._confirm_missing(stale=stale)
        values: dict[K, V] = {}
        async for key, stored_key, data in paced(zip(wanted, stored_keys, found, strict=True)):
            if data is not None:
                values[key] = self._value_read(key, stored_key, data)
        return values

    async def _get_many(self, keys: list[bytes], *, stale: bool = False) -> list[bytes | None]:
        if unknown_fields_of(self._cluster):  # a transaction validates its reads
            return await self._ask_about(Objects.get_many.call, keys)
        room = self._room_in(Objects.values_since.call(self._name, self.kind, [], LARGEST))
        steps = self._reader(None).get_many(keys, partial(first_that_fit, room=room))
        return await self._run(steps, stale=stale)

    async def set(
        self,
        key: K,
        value: V,
        *,
        ttl: float | timedelta | None = None,
        holding: Holding = None,
        ephemeral: bool = False,
        keep_ttl: bool = False,
    ) -> None:
        """Set a key to a value.

        If this client has read the key, the stored fields that this code does not know are kept.
        Otherwise, the whole value is replaced.

        Args:
            key: The key to set.
            value: Its new value.
            ttl: Remove the key after this many seconds. Without it, any earlier TTL is cleared.
            holding: The lock that fences the write, or False for none. By default, the enclosing
                blocks fence it.
            ephemeral: Remove the key when this client closes, or shortly after its lease expires.
                A client that reconnects sets the key again, unless another client has set
                it in the meantime. Cannot be combined with `ttl`, `keep_ttl` or `holding`.
            keep_ttl: Keep the TTL that the key has. `ttl` then applies only if it has none. An
                ephemeral key stays ephemeral.

        Raises:
            MisuseError: The key or the value is too large, or would not be read back intact. Or
                a record with unknown fields would be lost, as when an item of a list is replaced.
        """
        if ttl is not None or ephemeral or keep_ttl or not self._writes_blindly or SCOPES.get():
            has_options = ttl is not None or holding is not None or ephemeral or keep_ttl
            if has_options or not self._set_at_once(key, value):
                lifetime = lifetime_of(ttl, holding, ephemeral=ephemeral, keep_ttl=keep_ttl)
                await self._set_in_steps(key, value, holding, lifetime)
            return
        data = self._value.encode(value)
        stored_key = self._key.encode(key, is_key=True)
        put = Objects.put.call(self._name, self.kind, stored_key, data)
        await self._cluster.overwrite(put, holding, [(self._name, stored_key)], removes=False)

    def _set_at_once(self, key: K, value: V) -> bool:
        """Set a key in a transaction, from any thread. Return False if that takes `set`."""
        attempt = self._plain_attempt
        if attempt is None or attempt.unknown_fields.exist or not self._key.is_exact:
            return False
        data = self._value.encode(value)
        stored_key = self._key.encode(key, is_key=True)
        put = Objects.put.call(self._name, self.kind, stored_key, data)
        attempt.run_at_once(put, overwritten=(self._name, stored_key))
        return True

    @cached_property
    def _writes_blindly(self) -> bool:
        """Whether a write needs no read of the key's stored form, or of unknown fields."""
        check_name(self._name)
        is_plain = self._coders[0].is_exact and not self._value.classes
        return is_plain and unknown_fields_of(self._cluster) is None

    @one_deadline
    async def _set_in_steps(self, key: K, value: V, holding: Holding, lifetime: Lifetime) -> None:
        """Like `set`, for a write that may take several requests."""
        data = self._value.encode(value)
        stored_key = await self._stored_key(key, to_store=True)
        if unknown_fields := unknown_fields_of(self._cluster):  # only in a transaction
            await self._recall_in_transaction(unknown_fields, stored_key)
            data = unknown_fields.write(self._name, stored_key, self._value, data, value)
        elif self._value.classes and await self._set_if_read(
            stored_key, data, value, holding, lifetime
        ):
            return
        entry = (self._name, self.kind, stored_key, data)
        if lifetime.is_ephemeral:
            await self._cluster.locks.write_key(KeyWrite(*entry))
            return
        put = Objects.put.call(*entry)
        call: Call[Any] = put
        if lifetime.keeps_ttl:
            call = Objects.put_keeping.call(*entry, lifetime.ttl)
        elif lifetime.ttl:
            call = Objects.put_for.call(*entry, lifetime.ttl)
        await self._write(call, holding, stored_key, keeps_ttl=lifetime.keeps_ttl, sized_as=put)

    async def _set_if_read(
        self, key: bytes, data: bytes, value: V, holding: Holding, lifetime: Lifetime
    ) -> bool:
        """Set a key, and keep its unknown fields. Return False if a plain write is to do it."""
        read = self._past_reads.find(self._name, key, self._value)
        if read is None:
            return False
        if read.tree is None and not lifetime.is_ephemeral:
            call = Objects.put_fitting.call(
                self._name, self.kind, key, read.digest, data, lifetime.ttl, lifetime.keeps_ttl
            )
            put = Objects.put.call(self._name, self.kind, key, data)
            if await self._write(call, holding, key, keeps_ttl=lifetime.keeps_ttl, sized_as=put):
                self._past_reads.note_digest(self._name, key, self._value, data)
                return True
        current = await self._get(key) if read.tree is None else read.tree.data
        is_assumed = read.tree is not None
        while True:
            try:
                merged = self._merged(key, current, read, data, value)
            except MisuseError:
                if not is_assumed:
                    raise
                is_assumed = False  # refuse only what would lose fields that are still stored
                current = await self._get(key)
                continue
            if merged is None and lifetime.is_ephemeral:
                return False
            if await self._set_if_unchanged(key, current, merged or data, holding, lifetime):
                self._past_reads.note_value(self._name, key, self._value, merged or data, value)
                return True
            current = await self._get(key)

    async def _set_if_unchanged(
        self, key: bytes, before: bytes | None, after: bytes, holding: Holding, lifetime: Lifetime
    ) -> bool:
        """Like `_replace`, but as for `set`, writing the same value is a change too."""
        if before != after or lifetime != PERMANENT:
            return await self._replace(key, before, after, holding, lifetime)
        put = Objects.put.call(self._name, self.kind, key, after)
        reads = {self._name: (self.kind, {key: fingerprint(before)})}
        call = Objects.transact.call(reads, [put.payload])
        return await self._write(call, holding, key, sized_as=put)

    def _merged(
        self, key: bytes, current: bytes | None, read: PastRead, data: bytes, value: V
    ) -> bytes | None:
        """Return `data` with the unknown fields of the stored value, or None if it has none."""
        unknown_fields = UnknownFields()
        if not self._recall(unknown_fields, key, current, read):
            return None
        merged = unknown_fields.write(self._name, key, self._value, data, value)
        unknown_fields.check()
        return merged

    def _recall(
        self, unknown_fields: UnknownFields, key: bytes, current: bytes | None, read: PastRead
    ) -> bool:
        """Tell `unknown_fields` of an earlier read. Return whether there are fields to keep."""
        if current is None:
            if read.tree is not None:  # only the very records that were read get theirs back
                unknown_fields.recognize(read.tree)
            return read.tree is not None
        if not self._value.has_unknown_fields(current):
            return False
        decode_value(self.name, self._key.decode(key), self._value, current)  # only to check it
        unknown_fields.recall(self._name, key, self._value, current, read.tree)
        return True

    async def _recall_in_transaction(self, unknown_fields: UnknownFields, key: bytes) -> None:
        """If this client has read a key before the transaction, make the transaction read it."""
        if not self._value.classes or unknown_fields.has_seen(self._name, key):
            return
        read = self._past_reads.find(self._name, key, self._value)
        if read is not None:
            get = Objects.get.call(self._name, self.kind, key)
            current = await cast("Attempt", self._cluster).read_for_library(get)
            if current is not None:
                self._recall(unknown_fields, key, current, read)

    async def update(
        self,
        entries: Mapping[K, V] | Iterable[tuple[K, V]],
        *,
        ttl: float | timedelta | None = None,
        holding: Holding = None,
    ) -> None:
        """Set many keys, as `set` does, but with up to 1,000 in each write.

        Outside a transaction, this is not atomic: after an error, some keys may be set. A key or
        value of the wrong type or size is refused before any is written.

        Args:
            entries: The keys and their new values, as a mapping or as pairs.
            ttl: Remove each key after this many seconds. Without it, any earlier TTL is cleared.
            holding: The lock that fences the writes, or False for none. By default, the enclosing
                blocks fence them.
        """
        pairs = pairs_of(entries)
        lifetime = lifetime_of(ttl)
        if unknown_fields_of(self._cluster):  # a transaction buffers its writes
            for key, value in pairs:
                await self.set(key, value, ttl=ttl, holding=holding)
            return
        room = self._room_in(Objects.put.call(self._name, self.kind, b"", b"")) - 2 * HEADER_BYTES
        keys_fit = bool(self._key.classes) and not await self._why_keys_are_missed()
        writes: dict[bytes, _Write[K, V]] = {}
        async for key, value in paced(pairs):
            data = self._value.encode(value)
            stored_key = await self._stored_key(key, to_store=True, is_checked=keys_fit)
            if len(stored_key) + len(data) > room:
                self._cluster.check_size(Objects.put.call(self._name, self.kind, stored_key, data))
            writes[stored_key] = _Write(key, value, stored_key, data)
        for batch in _batches_of(writes.values(), room // 2):  # the rest is for the fences
            for skipped in await self._put_many(batch, lifetime.ttl, holding):
                await self.set(skipped.key, skipped.value, ttl=ttl, holding=holding)

    async def _put_many(
        self, batch: list[_Write[K, V]], ttl: int, holding: Holding
    ) -> list[_Write[K, V]]:
        """Set keys in one command. Return the writes that may need to keep unknown fields."""
        entries = [(write.stored_key, write.data) for write in batch]
        must_fit = bool(self._value.classes) and any(
            self._past_reads.find(self._name, key, self._value) for key, _ in entries
        )
        call = Objects.put_many.call(self._name, self.kind, entries, ttl, must_fit)
        put = Objects.put.call(self._name, self.kind, *entries[0])
        places = [(self._name, key) for key, _ in entries]
        skipped = await self._cluster.overwrite(call, holding, places, removes=False, sized_as=put)
        return [batch[index] for index in skipped]

    @one_deadline
    async def compare_and_set(
        self,
        key: K,
        old: V | None,
        new: V | None,
        *,
        ttl: float | timedelta | None = None,
        holding: Holding = None,
        ephemeral: bool = False,
        keep_ttl: bool = False,
        keep_unknown: bool = True,
    ) -> bool:
        """Atomically change a key if its value equals `old`.

        Args:
            key: The key to change.
            old: The expected value, or None if the key must be missing.
            new: The new value, or None to remove the key.
            ttl: If the key is changed, remove it after this many seconds, as in `set`.
            holding: The lock that fences the write, or False for none. By default, the enclosing
                blocks fence it.
            ephemeral: If the key is changed, make it ephemeral, as in `set`.
            keep_ttl: Keep the TTL that the key has. `ttl` then applies only if it has none. An
                ephemeral key stays ephemeral.
            keep_unknown: Keep the fields of the stored value that this code does not know, such as
                those that a newer release has added. With False, they are dropped.

        Returns:
            Whether the key had the expected value, and so was changed.

        Raises:
            MisuseError: A record with unknown fields cannot be matched with a record in `new`,
                as when an item of a list is replaced. Or None is ambiguous: for optional values
                always, and for `Any` as `new` or as the key's value. The key was not changed.
        """
        lifetime = lifetime_of(ttl, holding, ephemeral=ephemeral, keep_ttl=keep_ttl)
        self._check_use_of_none(old, new, lifetime)
        old_data = None if old is None else self._value.encode(old, to_store=False)
        new_data = None if new is None else self._value.encode(new)
        stored_key = await self._stored_key(key, to_store=new is not None)
        if old is None and new is None and self._key.classes:
            await self._find(stored_key)  # only to make sure that it is not missed
        if unknown_fields := unknown_fields_of(self._cluster):  # only in a transaction
            current = await self._find_expected(stored_key, old)
            if not self._matches(current, old_data, old):
                current = old_data  # the write fails, but its options are still checked
            elif keep_unknown:
                new_data = unknown_fields.swap(
                    self._name, stored_key, self._value, current, new_data, new
                )
            else:
                unknown_fields.forget(self._name, stored_key)
            return await self._replace(stored_key, current, new_data, holding, lifetime)

        # The node compares bytes. If they differ but the values are equal, retry with its bytes.
        expected = old_data
        written = new_data
        while not await self._replace(stored_key, expected, written, holding, lifetime):
            can_match = old_data is not None and not self._value.is_exact  # with other bytes
            if not (can_match or self._value.holds_none or self._key.classes):
                return False
            expected = await self._find_expected(stored_key, old)
            if expected is None or not self._matches(expected, old_data, old):
                return False
            if keep_unknown and new_data is not None:
                unknown_fields = UnknownFields()
                unknown_fields.read(self._name, stored_key, self._value, expected, old)
                written = unknown_fields.write(self._name, stored_key, self._value, new_data, new)
                unknown_fields.check()
        return True

    @overload
    async def increment(
        self,
        key: K,
        amount: int = 1,
        *,
        ttl: float | timedelta | None = None,
        limit: None = None,
        holding: Holding = None,
    ) -> int: ...
    @overload
    async def increment(
        self,
        key: K,
        amount: int = 1,
        *,
        ttl: float | timedelta | None = None,
        limit: int,
        holding: Holding = None,
    ) -> int | None: ...
    @one_deadline
    async def increment(
        self,
        key: K,
        amount: int = 1,
        *,
        ttl: float | timedelta | None = None,
        limit: int | None = None,
        holding: Holding = None,
    ) -> int | None:
        """Atomically add to the value of a key, and return its new value.

        The dict's values must be declared as `int`. A missing key counts as 0, and an ephemeral key
        stays ephemeral. This is not idempotent: a retry after `UnknownOutcomeError` may count
        twice.

        Args:
            key: The key to change.
            amount: What to add. It may be negative.
            ttl: If the key has no TTL, remove it after this many seconds. An existing TTL is always
                kept, so the key counts within a fixed window.
            limit: If a positive `amount` would take the value above this, change nothing, and
                return None.
            holding: The lock that fences the write, or False for none. By default, the enclosing
                blocks fence it.

        Raises:
            CommandError: The new value would not fit into 64 bits.
        """
        if self._value.type.annotation is not int:
            raise MisuseError(
                f"`increment` needs values of the type int, without constraints, but {self.name!r} "
                f"is a {self.kind}: use `compare_and_set` or a transaction"
            )
        check_integer("amount", amount)
        if limit is not None:
            check_integer("limit", limit)
        lifetime = lifetime_of(ttl)
        stored_key = await self._stored_key(key, to_store=True)
        call = Objects.increment.call(
            self._name, self.kind, stored_key, amount, lifetime.ttl, limit
        )
        total = await self._write(call, holding, stored_key, keeps_ttl=True)
        return None if total is False else total  # False means that `limit` was exceeded

    @one_deadline
    async def set_ttl(
        self, key: K, ttl: float | timedelta | None, *, holding: Holding = None
    ) -> bool:
        """Replace the TTL of a key without changing its value, and return whether it exists.

        Watchers see no change. An ephemeral key stops being ephemeral.

        Args:
            key: The key to change.
            ttl: Remove the key after this many seconds. None makes it permanent.
            holding: The lock that fences the write, or False for none. By default, the enclosing
                blocks fence it.
        """
        stored_key = await self._stored_key(key)
        return await self._set_ttl(stored_key, ttl, holding)

    @one_deadline
    async def ttl(self, key: K) -> float | None:
        """Return the seconds until a key expires, or None if it is permanent or missing.

        The result is accurate to about 0.1 seconds. It is 0 while the removal is pending.
        """
        stored_key = await self._stored_key(key)
        return await self._time_left(stored_key)

    def _matches(self, found: bytes | None, expected: bytes | None, value: V | None) -> bool:
        """Whether what is stored equals a value, which is encoded as `expected`."""
        if found is None or expected is None or found == expected:
            return found == expected
        try:
            stored = self._value.decode(found)
            # The encodings also match for NaN, and for a class without `__eq__`.
            return (
                are_equal(stored, value)
                or are_equal(stored, self._value.decode(expected))  # in the hour that repeats
                or self._value.encode(stored, to_store=False) == expected
                or differs_only_in_defaults(self._value, found, expected)
            )
        except MisuseError:
            return False

    async def _replace(
        self,
        stored_key: bytes,
        before: bytes | None,
        after: bytes | None,
        holding: Holding,
        lifetime: Lifetime,
    ) -> bool:
        """Change a key from exactly `before` to `after`, and return whether it had `before`.

        None stands for a missing key.
        """
        if after is not None and lifetime.is_ephemeral:
            write = KeyWrite(
                self._name, self.kind, stored_key, after, is_swap=True, expected=before
            )
            return await self._cluster.locks.write_key(write)

        # This call is only for the size check.
        put = Objects.put.call(self._name, self.kind, stored_key, after or b"")
        if after is not None and lifetime != PERMANENT:
            command = Objects.swap_keeping if lifetime.keeps_ttl else Objects.swap_for
            digest = fingerprint(before)
            call = command.call(self._name, self.kind, stored_key, digest, after, lifetime.ttl)
            return await self._write(
                call, holding, stored_key, keeps_ttl=lifetime.keeps_ttl, sized_as=put
            )

        if before is None:
            call = Objects.replace.call(self._name, self.kind, stored_key, None, after)
        else:  # only a hash of the old value, because both values may not fit into a command
            call = Objects.swap.call(self._name, self.kind, stored_key, digest_of(before), after)
        # If the value stays the same, bypass `_write`, so that an ephemeral key stays maintained.
        if before == after:
            return await self._cluster.change(call, holding, sized_as=put)
        return await self._write(call, holding, stored_key, removes=after is None, sized_as=put)

    @overload
    async def pop(self, key: K, default: None = None, *, holding: Holding = None) -> V | None: ...
    @overload
    async def pop[D](self, key: K, default: D, *, holding: Holding = None) -> V | D: ...
    @one_deadline
    async def pop[D](
        self, key: K, default: D | None = None, *, holding: Holding = None
    ) -> V | D | None:
        """Remove a key, and return its value.

        Args:
            key: The key to remove.
            default: What to return if the key is missing.
            holding: The lock that fences the write, or False for none. By default, the enclosing
                blocks fence it.

        Raises:
            DecodeError: This client cannot decode the value. The entry stays in the dict.
        """
        stored_key = await self._stored_key(key)
        if self._value.type.annotation not in ALWAYS_READABLE:
            # Fail before the removal, because putting an entry back loses its TTL or owner.
            data = await self._get(stored_key)
            if data:
                self._decode(key, stored_key, data)

        call = Objects.remove.call(self._name, self.kind, stored_key)
        data = await self._write(call, holding, stored_key, removes=True)
        if data is None:
            await self._confirm_missing()
            return default
        try:
            value = self._value_read(key, stored_key, data, is_removed=True)
        except DecodeError:
            # Put the entry back, provided that the key is still missing (None).
            restore = Objects.replace.call(self._name, self.kind, stored_key, None, data)
            with unfenced():
                await self._cluster.change(restore, sized_as=call, timeout=self._cluster.timeout)
            raise
        if unknown_fields := unknown_fields_of(self._cluster):  # only in a transaction
            unknown_fields.remove(self._name, stored_key)
        return value

    async def copy(
        self, *, prefix: str | bytes | None = None, stale: bool = False, on_error: OnError = None
    ) -> dict[K, V]:
        """Return the contents at one point in time, as a Python dict in insertion order.

        Args:
            prefix: Only keys that start with this, which must be `str` or `bytes`. The node
                filters them, so no others are sent.
            stale: Allow a result that misses recent writes. This needs no quorum.
            on_error: Omit entries that cannot be decoded, and call this with each `DecodeError`.
                By default, the first one is raised.
        """
        contents: dict[K, V] = {}
        errors: list[DecodeError] = []  # they count only once the view has lasted to its end
        collect = None if on_error is None else errors.append
        async with aclosing(self._pages(prefix, stale=stale)) as pages:
            async for page in pages:
                if page is None:
                    return await self._copy_with_retries(prefix, on_error, stale=stale)
                await self._decode_into(contents, page.entries, collect)
        for error in errors:
            report(error, on_error)
        return contents

    async def _copy_with_retries(
        self, prefix: str | bytes | None, on_error: OnError, *, stale: bool
    ) -> dict[K, V]:
        entries = await self._read(prefix, stale=stale)
        contents: dict[K, V] = {}
        await self._decode_into(contents, entries.items(), on_error)
        return contents

    async def _decode_into(
        self, contents: dict[K, V], entries: Iterable[tuple[bytes, bytes]], on_error: OnError
    ) -> None:
        for batch in batches(entries):
            if batch is None:
                await asyncio.sleep(0)
            else:
                self._decode_batch(contents, batch, on_error)

    def _decode_batch(
        self, contents: dict[K, V], batch: list[tuple[bytes, bytes]], on_error: OnError
    ) -> None:
        if not (self._key.classes or self._value.classes):  # the usual case takes no call in Python
            stored_keys, data = zip(*batch, strict=True)
            keys = map(self._key.codec.read, stored_keys)
            with suppress(Exception):  # the loop below finds the entry, and reports it
                contents.update(zip(keys, map(self._value.codec.read, data), strict=True))
                return
        for stored_key, stored_value in batch:
            try:
                key = decode_key(self.name, self._key, stored_key, is_hashed=True)
                contents[key] = self._value_scanned(key, stored_key, stored_value)
            except DecodeError as error:
                report(error, on_error)

    async def __aiter__(self) -> AsyncIterator[K]:
        async for key in paced(await self._keys()):
            yield key

    if not TYPE_CHECKING:

        def keys(self) -> NoReturn:
            """Raise `TypeError`, so that `dict` and `**` name the method to call."""
            raise TypeError(f"{self!r} is not a Python dict: call its method `copy`")

    def _check_use_of_none(self, old: V | None, new: V | None, lifetime: Lifetime) -> None:
        # For `Any`, `_check_not_none` refuses `old` only if the key has that value.
        if (new is None and self._value.holds_none) or (old is None and self._value.is_optional):
            raise MisuseError(
                f"in a {self.kind}, None could mean a value or a missing key: use a transaction, "
                "with `get(key, default)`, `set` and `pop`"
            )
        if new is None and (lifetime.ttl or lifetime.is_ephemeral):
            raise MisuseError("`new` is None, which removes the key: omit `ttl` and `ephemeral`")

    def _check_not_none(self, expected: V | None, found: bytes | None) -> None:
        """Raise `MisuseError` if None stands for a missing key, but the key has the value None."""
        if expected is None and found == NIL:
            raise MisuseError(
                f"{self.name!r} has a key with the value None, so None could mean that value or a "
                "missing key: use `watch`, or a transaction with `get(key, default)`"
            )

    async def _find_expected(self, key: bytes, expected: V | None) -> bytes | None:
        found = await self._find(key)
        self._check_not_none(expected, found)
        return found

    async def _has_key(self, key: K) -> bool:
        return await self._find(await self._stored_key(key)) is not None

    async def _keys(self) -> dict[K, None]:
        """Return the keys at one point in time, without decoding any value."""
        entries = await self._read()
        keys: dict[K, None] = {}
        async for stored_key in paced(entries):
            key = decode_key(self.name, self._key, stored_key, is_hashed=True)
            keys[key] = None
        return keys

    def watch(
        self,
        *,
        prefix: str | bytes | None = None,
        timeout: Timeout = None,
        on_error: OnError = None,
    ) -> AsyncGenerator[Changed[K, V]]:
        """Yield every current entry, and then every change, in order.

        A watcher that falls too far behind gets only the latest value of each changed key. During
        an outage, this logs warnings and retries.

        Args:
            prefix: Only keys that start with this, which must be `str` or `bytes`. The node
                filters them, so no others are sent.
            timeout: Raise `TimeoutError` after this many seconds without a change, even in an
                outage. That ends the watch. By default, there is no limit. With 0, it yields only
                what has already happened.
            on_error: Skip changes that cannot be decoded, and call this with each `DecodeError`.
                By default, the first one is raised, which ends the watch.
        """
        return readable(self._updates(prefix, timeout), on_error)

    async def mirror(
        self, *, prefix: str | bytes | None = None, wait: Timeout = None
    ) -> Mirror[K, V]:
        """Return a read-only, local copy that is complete, and stays current.

        It lags slightly behind, even behind your own writes. During an outage, it keeps its
        contents, and then catches up. It stops when the cluster is closed, or when nothing refers
        to it.

        Args:
            prefix: Only keys that start with this, which must be `str` or `bytes`. The node
                filters them, so no others are sent.
            wait: Return after at most this many seconds, even in an outage. The mirror then keeps
                loading, and its reads raise `UnreachableError` until it is complete. By default,
                an outage raises that error here.
        """
        follower = await self._start_follower(prefix, wait)
        return self._mirror_of(follower)

    def _mirror_of(
        self, follower: Follower, before_read: Callable[[], None] = lambda: None
    ) -> Mirror[K, V]:
        return Mirror(self.name, self._coders, follower, self._note_read, before_read)

    async def _start_follower(self, prefix: str | bytes | None, wait: Timeout) -> Follower:
        follower = Follower(self.name, self._cluster, partial(self._reader, prefix), self._perform)
        if wait is None:
            await follower.start()
        else:
            await follower.start_within(milliseconds("wait", wait, may_be_zero=True) / 1000)
        return follower

    async def wait_for_change(
        self, seen: Mapping[K, V | None], *, timeout: Timeout = None
    ) -> dict[K, V | None]:
        """Wait until some keys differ from what you have seen, and return their new values.

        Unlike `watch`, this does not copy the dict, and may miss a value that is soon replaced.

        Args:
            seen: The value that you know for each key. None stands for a missing key, also in the
                result. The limit is 1,000 keys, with 200 kB of keys and 400 kB of values.
            timeout: Raise `TimeoutError` after this many seconds, even in an outage. By default,
                there is no limit. With 0, the keys are read once.

        Raises:
            FaultError: The cluster did not respond. You can call this again.
            MisuseError: None stands for a missing key in `seen`, but that key has the value None.
        """
        seen = dict(seen)  # another task may change it meanwhile
        seconds = check_seconds(timeout, is_strict=True)
        waits = self._cluster.waits
        await waits.pace()
        try:
            async with waiting_for_change(seconds, self._cluster):
                return await self._next_differences(seen, may_wait=seconds != 0)
        except UnreachableError:
            waits.check_open()  # closing the client ends its reads in the same way
            raise

    async def _next_differences(
        self, seen: Mapping[K, V | None], *, may_wait: bool
    ) -> dict[K, V | None]:
        stored_keys = [await self._stored_key(key) for key in seen]
        expected = [
            None if value is None else self._value.encode(value, to_store=False)
            for value in seen.values()
        ]
        if self._key.classes and None in await self._get_many(stored_keys):
            await self._confirm_missing()
        call = Objects.get_many.call(self._name, self.kind, stored_keys)
        known = encode(expected)
        while True:
            if may_wait:
                known = await self._poll(call, known, stored_keys) or known
                page = call.decode(known)
            else:
                page = await self._cluster.read(call)
            is_partial = len(page) < len(stored_keys)  # a new value may have overfilled the page
            found = await self._get_many(stored_keys) if is_partial else page
            changes = self._differences(seen, stored_keys, expected, found)
            if changes:
                return changes
            if is_partial:
                raise MisuseError("`seen` is too large for one request: use `watch` instead")
            if not may_wait:
                raise no_change_error(0)

    async def _poll(self, call: Call[Any], known: bytes, keys: list[bytes]) -> bytes | None:
        # Without any key, follow the whole dict, so that closing the client still ends the wait.
        subjects = (Subject(self._name, self.kind, key) for key in keys or (None,))
        return await self._cluster.waits.poll_keys(call, known, subjects)

    def _differences(
        self,
        seen: Mapping[K, V | None],
        stored_keys: list[bytes],
        expected: list[bytes | None],
        found: list[bytes | None],
    ) -> dict[K, V | None]:
        """Decode the `found` values that differ from `seen`, whose encodings are `expected`."""
        changes: dict[K, V | None] = {}
        for key, stored_key, old, data in zip(seen, stored_keys, expected, found, strict=True):
            self._check_not_none(seen[key], data)
            if not self._matches(data, old, seen[key]):
                changes[key] = None if data is None else self._value_read(key, stored_key, data)
        return changes

    def _change(self, key: bytes, value: bytes | None) -> Changed[K, V] | DecodeError:
        try:
            decoded_key = decode_key(self.name, self._key, key)
            if value is None:
                return Changed(decoded_key, None, is_removed=True)
            return Changed(decoded_key, self._value_scanned(decoded_key, key, value))
        except DecodeError as error:
            return error

    @cached_property
    def _key(self) -> StoredCoder[K]:
        return self._coders[0]

    @cached_property
    def _value(self) -> StoredCoder[V]:
        return self._coders[1]


class _Write[K, V](NamedTuple):
    """One entry of an `update`."""

    key: K
    value: V
    stored_key: bytes
    data: bytes


def _batches_of[K, V](
    writes: Iterable[_Write[K, V]], max_bytes: int
) -> Iterator[list[_Write[K, V]]]:
    """Yield lists of at most a page of writes and `max_bytes`. Only a single write is larger."""
    batch: list[_Write[K, V]] = []
    room = max_bytes
    for write in writes:
        size = len(write.stored_key) + len(write.data) + 3 * HEADER_BYTES
        if batch and (size > room or len(batch) == Objects.page_items):
            yield batch
            batch = []
            room = max_bytes
        batch.append(write)
        room -= size
    if batch:
        yield batch


def pairs_of[K, V](entries: Mapping[K, V] | Iterable[tuple[K, V]]) -> list[tuple[K, V]]:
    """Return the argument of `update` as a list. Raises `MisuseError` if it has no pairs."""
    given: Any = entries
    if isinstance(cast("object", entries), Mapping):
        return list(given.items())
    if not isinstance(cast("object", entries), Iterable):
        raise MisuseError(NOT_PAIRS)
    items: list[Any] = list(given)
    for item in items:
        if not isinstance(item, tuple | list) or len(cast("Sized", item)) != len(("key", "value")):
            raise MisuseError(NOT_PAIRS)
    return items


def _distinct[K](keys: Iterable[K]) -> list[K]:
    """Return the keys without repetitions. Raises `MisuseError` if they cannot index a dict."""
    if isinstance(keys, str | bytes):
        raise MisuseError(f"`keys` is a collection of keys: pass [{keys!r:.100}]")
    try:
        return list(dict.fromkeys(keys))
    except TypeError as error:
        raise MisuseError(f"`keys` must be a collection of hashable keys: {error}") from error
