"""The base class of all objects: a name, a declared type, reading and watching."""

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from contextlib import aclosing
from functools import partial
from typing import Any, ClassVar, cast, get_args

from paxos.errors import FaultError, MisuseError
from paxos.objects._client.client import ObjectClient
from paxos.objects._client.contexts import timed
from paxos.objects._client.deadlines import no_change_error, now
from paxos.objects._client.names import Named, stored_text
from paxos.objects._containers.lifetimes import lifetime_of
from paxos.objects._containers.protocols import NoOperators
from paxos.objects._leases.lock_handle import Holding
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.structs import Page, Watched
from paxos.objects._transactions.driver import Attempt
from paxos.objects._values.key_classes import why_keys_are_missed
from paxos.objects._values.limits import HEADER_BYTES, check_name
from paxos.objects._values.past_reads import PastReads
from paxos.objects._values.stored_coder import StoredCoder, stored_coder_for
from paxos.objects._waiting.reader import (
    BEFORE_FIRST_PAGE,
    RETRY_DELAY,
    Entries,
    ObjectReader,
    Step,
    Steps,
    batches,
)
from paxos.state_machine._classes.application import Call
from paxos.state_machine._types.cached import cached_property
from paxos.state_machine._types.serializers import Timeout, check_seconds
from paxos.state_machine._types.versions import OBJECTS_MARK

Prefix = str | bytes | None

log = logging.getLogger("paxos.objects")


class SharedObject(Named, NoOperators):
    """The base class of dicts, sets, counters and queues."""

    word: ClassVar[str]
    """The name of the type without its parameters, such as "dict".

    :meta private:
    """

    def __init__(self, cluster: ObjectClient, name: str) -> None:
        """Refer to the object with this name. Its first write creates it."""
        self.name = name
        self._cluster = cluster

    def __repr__(self) -> str:
        return f"<{self.kind} {self.name!r}>"

    @cached_property
    def kind(self) -> str:
        """The declared type, such as `dict[str, int]`. All clients must declare the same one."""
        parameters = ", ".join(coder.kind for coder in self._coders)
        return f"{self.word}[{parameters}]" if parameters else self.word

    @cached_property
    def _coders(self) -> tuple[StoredCoder[Any], ...]:
        """A coder for each type parameter, as in `Dict[str, int](cluster, name)`."""
        types = get_args(getattr(self, "__orig_class__", None))
        parameters = getattr(self, "__parameters__", ())
        if len(types) != len(parameters):
            example = f"{type(self).__name__}[...](cluster, {self.name!r})"
            raise MisuseError(f"type parameters are required, as in {example}")
        return tuple(map(stored_coder_for, types))

    @cached_property
    def _past_reads(self) -> PastReads:
        return self._cluster._past_reads  # pyright: ignore[reportPrivateUsage] - same package

    async def delete(self, *, holding: Holding = None) -> bool:
        """Delete the object and all its contents.

        Afterward, the name can be reused with any type.

        Args:
            holding: The lock that fences the write, or False for none. By default, the enclosing
                blocks fence it.

        Returns:
            Whether the object existed.
        """
        call = Objects.delete.call(self._name, self.kind)
        has_existed = await self._write(call, holding, removes=True)
        self._past_reads.note_deletion(self._name)
        return has_existed

    async def size(self, *, stale: bool = False) -> int:
        """Return the number of items.

        Args:
            stale: Allow a result that misses recent writes. This needs no quorum.
        """
        return await self._cluster.read(Objects.size.call(self._name, self.kind), stale=stale)

    def _write[R](
        self,
        call: Call[R],
        holding: Holding,
        key: bytes | None = None,
        *,
        removes: bool = False,
        keeps_ttl: bool = False,
        sized_as: Call[Any] | None = None,
    ) -> Awaitable[R]:
        """Change one key, or the whole object if `key` is None.

        With `keeps_ttl`, an ephemeral key stays ephemeral.
        """
        places = [(self._name, key)]
        kept = places if keeps_ttl else ()
        return self._cluster.overwrite(
            call, holding, places, removes=removes, sized_as=sized_as, kept=kept
        )

    @cached_property
    def _plain_attempt(self) -> Attempt | None:
        """The transaction of this object, if its writes need no read, nor any state of a client."""
        check_name(self._name)
        cluster = cast("ObjectClient | Attempt", self._cluster)
        has_composites = any(coder.classes for coder in self._coders)
        return cluster if isinstance(cluster, Attempt) and not has_composites else None

    async def _stored_key(
        self, key: object, *, to_store: bool = False, stale: bool = False, is_checked: bool = False
    ) -> bytes:
        """Return the bytes under which a key is stored. Equal keys have the same bytes.

        Old data may have a key in the form it was given. Such an entry is not moved. Unless the key
        is `to_store`, call `_confirm_missing` if it is not found. With `is_checked`, the caller
        has found no reason why keys are missed.
        """
        if to_store:
            check_name(self._name)
        coder = self._coders[0]
        given = coder.encode(key, to_store=to_store, is_key=True)
        if coder.is_exact:
            return given
        canonical = coder.canonical(given)
        if given != canonical and await self._get(given, stale=stale) is not None:
            return given
        if to_store and coder.classes and not is_checked:
            await self._check_write_of(canonical)
        return canonical

    async def _check_write_of(self, key: bytes) -> None:
        """Raise `MisuseError` if a write might add a key that equals a stored one."""
        if self._past_reads.do_keys_fit(self._name, self._coders[0], now()):
            return
        reason = await self._why_keys_are_missed()
        if reason and await self._get(key) is None:
            raise MisuseError(reason)

    async def _confirm_missing(self, *, stale: bool = False) -> None:
        """Raise `MisuseError` if a key that was not found may be stored in another form."""
        if self._has_record_keys and (reason := await self._why_keys_are_missed(stale=stale)):
            raise MisuseError(reason)

    @property
    def _has_record_keys(self) -> bool:
        return bool(self._coders and self._coders[0].classes)

    async def _why_keys_are_missed(self, *, stale: bool = False) -> str:
        coder = self._coders[0]
        call = Objects.sample_keys.call(self._name, self.kind)
        cluster = cast("ObjectClient | Attempt", self._cluster)
        if isinstance(cluster, Attempt):
            samples = await cluster.read_outside(call)
        else:
            samples = await cluster.read(call, stale=stale)
        self._past_reads.forget_keys_fit(self._name)
        if reason := why_keys_are_missed(coder, samples):
            return f"{self.name!r}: {reason}"
        if samples:  # an empty object may get its first key from other code
            self._past_reads.note_keys_fit(self._name, coder, now())
        return ""

    async def _set_ttl(self, key: bytes, ttl: object, holding: Holding) -> bool:
        call = Objects.set_ttl.call(self._name, self.kind, key, lifetime_of(ttl).ttl)
        exists = await self._write(call, holding, key)
        if not exists:
            await self._confirm_missing()
        return exists

    async def _ask_about[R](
        self,
        query: Callable[[str, str, list[bytes]], Call[list[R]]],
        keys: list[bytes],
        *,
        stale: bool = False,
    ) -> list[R]:
        """Return one result for each key, in several requests if the query answers only some."""
        empty_call = query(self._name, self.kind, [])
        room = self._room_in(empty_call)
        results: list[R] = []
        while len(results) < len(keys):
            start = len(results)
            batch = keys[start : start + Objects.page_items]
            call = query(self._name, self.kind, first_that_fit(batch, room))
            page = await self._cluster.read(call, stale=stale)
            results += page
        return results

    def _room_in(self, call: Call[Any]) -> int:
        """Return by how many bytes this call may grow."""
        limit = self._cluster._settings.value_bytes  # pyright: ignore[reportPrivateUsage] - same package
        return limit - len(OBJECTS_MARK + call.payload)

    async def _time_left(self, key: bytes) -> float | None:
        call = Objects.time_left.call(self._name, self.kind, key)
        milliseconds = await self._cluster.read(call)
        if milliseconds is not None:
            return milliseconds / 1000
        if self._has_record_keys:
            await self._find(key)  # it may be missing, and not permanent
        return None

    async def _find(self, key: bytes, *, stale: bool = False) -> bytes | None:
        """Like `_get`, but make sure that a key which is not found is missing."""
        data = await self._get(key, stale=stale)
        if data is None:
            await self._confirm_missing(stale=stale)
        return data

    async def _get(self, key: bytes, *, stale: bool = False) -> bytes | None:
        return await self._cluster.read(Objects.get.call(self._name, self.kind, key), stale=stale)

    def _reader(self, prefix: Prefix) -> ObjectReader:
        """Return a reader for keys with this prefix. Raises `MisuseError` if the types differ."""
        if prefix is None:
            return ObjectReader(self._name, self.kind)
        key_kind = self._coders[0].kind
        if isinstance(prefix, str):
            data = stored_text("`prefix`", prefix).encode()
            if key_kind == "str":
                return ObjectReader(self._name, self.kind, data)
        elif isinstance(cast("object", prefix), bytes) and key_kind == "bytes":
            return ObjectReader(self._name, self.kind, prefix)
        raise MisuseError(f"`prefix` and keys must both be str or both bytes: {prefix!r:.99}")

    async def _read(self, prefix: Prefix = None, *, stale: bool = False) -> Entries:
        """Return a consistent copy of all entries, or of those whose keys have a prefix."""
        return await self._run(self._reader(prefix).copy(), stale=stale)

    async def _pages(self, prefix: Prefix, *, stale: bool) -> AsyncGenerator[Page | None]:
        """Yield the pages of one view, or None once the node has dropped it.

        The node prepares the next page while the caller handles one.
        """
        reader = self._reader(prefix)
        page = await self._cluster.read(reader.page_after(BEFORE_FIRST_PAGE), stale=stale)
        while page is not None and page.start:
            read = self._cluster.read(reader.page_after(page), stale=stale)
            next_page = asyncio.create_task(read, eager_start=True)
            try:
                await asyncio.sleep(0)  # send it, and let other tasks run
                yield page
                page = await next_page
            finally:
                next_page.cancel()  # this also keeps asyncio from logging its error
        yield page

    async def _run[R](self, steps: Steps[R], *, stale: bool = False) -> R:
        """Perform all steps of a reader, and return its result."""
        result = None
        while True:
            try:
                step = steps.send(result)
            except StopIteration as end:
                outcome: R = end.value
                return outcome
            result = await self._perform(step, stale=stale)

    async def _updates(self, prefix: Prefix = None, timeout: Timeout = None) -> AsyncGenerator[Any]:
        """Yield every entry, and then every change, in order. `_change` determines their type."""
        await self._cluster.waits.pace()
        arriving = timed(self._batches(prefix, timeout), timeout, self._cluster)
        async with aclosing(arriving):
            async for batch in arriving:
                for update in batch:
                    yield update

    async def _batches(
        self, prefix: Prefix, timeout: Timeout = None
    ) -> AsyncGenerator[Iterable[Any]]:
        """Yield nonempty batches of the updates that arrived together.

        A batch is decoded lazily, so a value that cannot be decoded fails only when it is reached.
        """
        # The reader does no I/O. Each step is either I/O to perform, or a list of updates.
        steps = self._reader(prefix).watch()
        step = next(steps)
        perform = self._perform_now if check_seconds(timeout) == 0 else self._perform
        with self._cluster.poller.open_watch():
            while True:
                try:
                    if isinstance(step, Call):
                        result = await self._cluster.waits.in_turn(partial(perform, step))
                    else:
                        result = await perform(step)
                except FaultError as error:
                    log.warning("%r: watch failed, retrying: %s", self, error)
                    await asyncio.sleep(RETRY_DELAY)
                    continue
                if isinstance(step, list) and step:
                    yield (self._change(*update) for update in step)
                step = steps.send(result)

    def _change(self, key: bytes, value: bytes | None) -> object:
        """Return what a watch reports for a key's new value, which is None after a removal."""
        return key, value

    async def _perform_now(self, step: Step) -> object:
        """Like `_perform`, but raise `TimeoutError` instead of waiting for a change."""
        if not isinstance(step, Watched):
            return await self._perform(step)
        changes = await self._cluster.read(Objects.news.call([step]))
        if not changes:
            raise no_change_error(0)
        return changes[0]

    async def _perform(self, step: Step, *, stale: bool = False) -> object:
        """Do the I/O for one step of an `ObjectReader`, and return its result."""
        if isinstance(step, Watched):
            return await self._cluster.poller.after(step)
        if isinstance(step, Call):
            return await self._cluster.read(step, stale=stale)
        if not isinstance(step, list):  # the caller delivers a list of updates itself
            await asyncio.sleep(step)
        return None


def first_that_fit(parts: list[bytes], room: int) -> list[bytes]:
    """Return as many of the first parts as fit into this many bytes of a call, but at least one."""
    room -= HEADER_BYTES
    for count, part in enumerate(parts):
        room -= HEADER_BYTES + len(part)
        if count > 0 and room < 0:
            return parts[:count]
    return parts


async def paced[R](items: Iterable[R]) -> AsyncGenerator[R]:
    """Yield the items, and let other tasks run between batches."""
    for batch in batches(items):
        if batch is None:
            await asyncio.sleep(0)
            continue
        for item in batch:
            yield item
