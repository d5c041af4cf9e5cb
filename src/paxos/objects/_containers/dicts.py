"""Replicated dicts. The other containers can also be imported from here."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Mapping
from datetime import timedelta
from functools import partial
from typing import Any, ClassVar, Generic, TypeVar, overload

from msgspec.inspect import BoolType, BytesType, IntType, StrType
from msgspec.msgpack import encode

from paxos.errors import MisuseError
from paxos.objects._client.deadlines import no_change_error, one_deadline, waiting_for_change
from paxos.objects._containers.base import SharedObject, paced
from paxos.objects._containers.changed import Changed
from paxos.objects._containers.lifetimes import PERMANENT, Lifetime, lifetime_of
from paxos.objects._leases.ephemeral_keys import KeyWrite
from paxos.objects._leases.lock_handle import HeldLock
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import digest_of, fingerprint
from paxos.objects._mirror.follower import Follower
from paxos.objects._mirror.mapping import Mirror
from paxos.objects._transactions.driver import unknown_fields_of
from paxos.objects._values.decoding import (
    DecodeError,
    OnError,
    decode_key,
    decode_value,
    readable,
    report,
)
from paxos.objects._values.unknown_fields import UnknownFields, differs_only_in_defaults
from paxos.objects._waiting.waits import Subject
from paxos.runtime._errors import UnreachableError
from paxos.state_machine._classes.application import Call
from paxos.state_machine._typed.cached import cached_property
from paxos.state_machine._typed.durations import milliseconds
from paxos.state_machine._values.equality import are_equal
from paxos.state_machine._values.serializers import Coder, Timeout, check_integer, check_seconds

K = TypeVar("K")
V = TypeVar("V")
D = TypeVar("D")

ALWAYS_READABLE = (BoolType(), BytesType(), IntType(), StrType())
"""The types without constraints whose values every client can decode."""


class Dict(SharedObject, Generic[K, V]):
    """A replicated dict. Get one with `cluster.dict[str, int]("stock")`.

    Keys and values can have any type that msgspec supports. Each call changes one key atomically.
    To change several together, use `ObjectCluster.transact`. Iterating yields the current keys.
    """

    word: ClassVar[str] = "dict"

    @overload
    async def get(self, key: K, default: None = None, *, stale: bool = False) -> V | None: ...
    @overload
    async def get(self, key: K, default: D, *, stale: bool = False) -> V | D: ...
    @one_deadline
    async def get(self, key: K, default: D | None = None, *, stale: bool = False) -> V | D | None:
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
            return default
        value = decode_value(self.name, key, self._value, data)
        # A transaction remembers the fields that this code does not know, to write them back.
        if unknown_fields := unknown_fields_of(self._cluster):
            unknown_fields.read(self._name, stored_key, self._value, data, value)
        return value

    async def get_many(self, keys: Iterable[K], *, stale: bool = False) -> dict[K, V]:
        """Return those of these keys that exist, with their values, in the order of `keys`.

        Up to 1,000 keys with 200 kB of keys and 400 kB of values are read in one request, at one
        point in time. More are read in several requests.

        Args:
            keys: The keys to look up.
            stale: Allow a result that misses recent writes. This needs no quorum.

        Raises:
            DecodeError: This client cannot decode a value.
        """
        wanted = _distinct(keys)
        stored_keys = [await self._stored_key(key, stale=stale) async for key in paced(wanted)]
        unknown_fields = unknown_fields_of(self._cluster)
        if unknown_fields:  # only in a transaction, which reads one key at a time
            encoded_values = [await self._get(stored_key) for stored_key in stored_keys]
        else:
            encoded_values = await self._ask_about(Objects.get_many.call, stored_keys, stale=stale)
        values: dict[K, V] = {}
        async for key, stored_key, data in paced(
            zip(wanted, stored_keys, encoded_values, strict=True)
        ):
            if data is not None:
                values[key] = decode_value(self.name, key, self._value, data)
                if unknown_fields:
                    unknown_fields.read(self._name, stored_key, self._value, data, values[key])
        return values

    @one_deadline
    async def set(
        self,
        key: K,
        value: V,
        *,
        ttl: float | timedelta | None = None,
        holding: HeldLock | None = None,
        ephemeral: bool = False,
        keep_ttl: bool = False,
    ) -> None:
        """Set a key to a value.

        This replaces the whole value. Only in a transaction that has read the key does it keep the
        fields that this code does not know.

        Args:
            key: The key to set.
            value: Its new value.
            ttl: Remove the key after this many seconds. Without it, any earlier TTL is cleared.
            holding: Write only if this lock is still held.
            ephemeral: Remove the key when this client closes, or shortly after its lease expires.
                A client that reconnects sets the key again, unless another client has set
                it in the meantime. Cannot be combined with `ttl`, `keep_ttl` or `holding`.
            keep_ttl: Keep the TTL that the key has. `ttl` then applies only if it has none. An
                ephemeral key stays ephemeral.

        Raises:
            MisuseError: The key or the value is too large, or would not be read back intact.
        """
        lifetime = lifetime_of(ttl, holding, ephemeral=ephemeral, keep_ttl=keep_ttl)
        data = self._value.encode(value)
        stored_key = await self._stored_key(key, to_store=True)
        if unknown_fields := unknown_fields_of(self._cluster):  # only in a transaction
            data = unknown_fields.write(self._name, stored_key, self._value, data, value)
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

    @one_deadline
    async def compare_and_set(
        self,
        key: K,
        old: V | None,
        new: V | None,
        *,
        ttl: float | timedelta | None = None,
        holding: HeldLock | None = None,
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
            holding: Write only if this lock is still held.
            ephemeral: If the key is changed, make it ephemeral, as in `set`.
            keep_ttl: Keep the TTL that the key has. `ttl` then applies only if it has none. An
                ephemeral key stays ephemeral.
            keep_unknown: Keep the fields of the stored value that this code does not know, such as
                those that a newer release has added. With False, they are dropped.

        Returns:
            Whether the key had the expected value, and so was changed.

        Raises:
            MisuseError: A record with unknown fields cannot be matched with a record in `new`,
                as when an item of a list is replaced. Or `old` or `new` is None, but the values are
                declared as optional. The key was not changed.
        """
        lifetime = lifetime_of(ttl, holding, ephemeral=ephemeral, keep_ttl=keep_ttl)
        if old is None or new is None:
            self._refuse_optional_values()
        if new is None and (lifetime.ttl or lifetime.is_ephemeral):
            raise MisuseError("`new` is None, which removes the key: omit `ttl` and `ephemeral`")
        old_data = None if old is None else self._value.encode(old, to_store=False)
        new_data = None if new is None else self._value.encode(new)
        stored_key = await self._stored_key(key, to_store=new is not None)
        if unknown_fields := unknown_fields_of(self._cluster):  # only in a transaction
            current = await self._get(stored_key)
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
            if old_data is None or self._value.is_exact:  # no other bytes can match
                return False
            expected = await self._get(stored_key)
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
        holding: HeldLock | None = None,
    ) -> int: ...
    @overload
    async def increment(
        self,
        key: K,
        amount: int = 1,
        *,
        ttl: float | timedelta | None = None,
        limit: int,
        holding: HeldLock | None = None,
    ) -> int | None: ...
    @one_deadline
    async def increment(
        self,
        key: K,
        amount: int = 1,
        *,
        ttl: float | timedelta | None = None,
        limit: int | None = None,
        holding: HeldLock | None = None,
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
            holding: Write only if this lock is still held.

        Raises:
            CommandError: The new value would not fit into 64 bits.
        """
        if self._value.info != IntType():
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
        self, key: K, ttl: float | timedelta | None, *, holding: HeldLock | None = None
    ) -> bool:
        """Replace the TTL of a key without changing its value, and return whether it exists.

        Watchers see no change. An ephemeral key stops being ephemeral.

        Args:
            key: The key to change.
            ttl: Remove the key after this many seconds. None makes it permanent.
            holding: Write only if this lock is still held.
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
        holding: HeldLock | None,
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
    async def pop(
        self, key: K, default: None = None, *, holding: HeldLock | None = None
    ) -> V | None: ...
    @overload
    async def pop(self, key: K, default: D, *, holding: HeldLock | None = None) -> V | D: ...
    @one_deadline
    async def pop(
        self, key: K, default: D | None = None, *, holding: HeldLock | None = None
    ) -> V | D | None:
        """Remove a key, and return its value.

        Args:
            key: The key to remove.
            default: What to return if the key is missing.
            holding: Write only if this lock is still held.

        Raises:
            DecodeError: This client cannot decode the value. The entry stays in the dict.
        """
        stored_key = await self._stored_key(key)
        if self._value.info not in ALWAYS_READABLE:
            # Fail before the removal, because putting an entry back loses its TTL or owner.
            data = await self._get(stored_key)
            if data:
                decode_value(self.name, key, self._value, data)

        call = Objects.remove.call(self._name, self.kind, stored_key)
        data = await self._write(call, holding, stored_key, removes=True)
        if data is None:
            return default
        try:
            value = decode_value(self.name, key, self._value, data)
        except DecodeError:
            # Put the entry back, provided that the key is still missing (None).
            restore = Objects.replace.call(self._name, self.kind, stored_key, None, data)
            await self._cluster.change(restore, sized_as=call, timeout=self._cluster.timeout)
            raise
        if unknown_fields := unknown_fields_of(self._cluster):  # only in a transaction
            unknown_fields.read(self._name, stored_key, self._value, data, value)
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
        entries = await self._read(prefix, stale=stale)
        contents: dict[K, V] = {}
        async for stored_key, data in paced(entries.items()):
            try:
                key = decode_key(self.name, self._key, stored_key, is_hashed=True)
                contents[key] = decode_value(self.name, key, self._value, data)
            except DecodeError as error:
                report(error, on_error)
        return contents

    async def __aiter__(self) -> AsyncIterator[K]:
        async for key in paced(await self._keys()):
            yield key

    def _refuse_optional_values(self) -> None:
        if self._value.is_optional:
            raise MisuseError(
                f"in a {self.kind}, None could mean a value or a missing key: use a transaction, "
                "with `get(key, default)`, `set` and `pop`"
            )

    async def _has_key(self, key: K) -> bool:
        return await self._get(await self._stored_key(key)) is not None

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
        return Mirror(self.name, self._coders, follower)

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
        call = Objects.get_many.call(self._name, self.kind, stored_keys)
        known = encode(expected)
        while True:
            if may_wait:
                known = await self._poll(call, known, stored_keys) or known
                page = call.decode(known)
            else:
                page = await self._cluster.read(call)
            omitted_keys = stored_keys[len(page) :]  # a new value may have overfilled the page
            found = page + await self._ask_about(Objects.get_many.call, omitted_keys)
            changes = self._differences(seen, expected, found)
            if changes:
                return changes
            if omitted_keys:
                raise MisuseError("`seen` is too large for one request: use `watch` instead")
            if not may_wait:
                raise no_change_error(0)

    async def _poll(self, call: Call[Any], known: bytes, keys: list[bytes]) -> bytes | None:
        # Without any key, follow the whole dict, so that closing the client still ends the wait.
        subjects = (Subject(self._name, self.kind, key) for key in keys or (None,))
        return await self._cluster.waits.poll_keys(call, known, subjects)

    def _differences(
        self, seen: Mapping[K, V | None], expected: list[bytes | None], found: list[bytes | None]
    ) -> dict[K, V | None]:
        """Decode the `found` values that differ from `seen`, whose encodings are `expected`."""
        changes: dict[K, V | None] = {}
        for key, old_data, data in zip(seen, expected, found, strict=True):
            if self._matches(data, old_data, seen[key]):
                continue
            changes[key] = None if data is None else decode_value(self.name, key, self._value, data)
        return changes

    def _change(self, key: bytes, value: bytes | None) -> Changed[K, V] | DecodeError:
        try:
            decoded_key = decode_key(self.name, self._key, key)
            if value is None:
                return Changed(decoded_key, None)
            decoded_value = decode_value(self.name, decoded_key, self._value, value)
            return Changed(decoded_key, decoded_value)
        except DecodeError as error:
            return error

    @cached_property
    def _key(self) -> Coder[K]:
        return self._coders[0]

    @cached_property
    def _value(self) -> Coder[V]:
        return self._coders[1]


def _distinct(keys: Iterable[K]) -> list[K]:
    """Return the keys without repetitions. Raises `MisuseError` if they cannot index a dict."""
    if isinstance(keys, str | bytes):
        raise MisuseError(f"`keys` is a collection of keys: pass [{keys!r:.100}]")
    try:
        return list(dict.fromkeys(keys))
    except TypeError as error:
        raise MisuseError(f"`keys` must be a collection of hashable keys: {error}") from error
