"""The base class of all objects: a name, a declared type, reading and watching."""

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from contextlib import aclosing
from functools import partial
from typing import Any, ClassVar, Final, NoReturn, TypeVar, cast, get_args

from paxos.errors import FaultError, MisuseError
from paxos.objects._client.client import ObjectClient
from paxos.objects._client.contexts import timed
from paxos.objects._client.deadlines import no_change_error
from paxos.objects._client.names import Named, stored_text
from paxos.objects._containers.lifetimes import lifetime_of
from paxos.objects._leases.lock_handle import HeldLock
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.records import Watched
from paxos.objects._node.combined import MARK
from paxos.objects._waiting.reader import RETRY_DELAY, Entries, ObjectReader, Step, batches
from paxos.state_machine._classes.application import Call
from paxos.state_machine._typed.cached import cached_property
from paxos.state_machine._values.serializers import Coder, Timeout, check_seconds, coder_for

R = TypeVar("R")
Prefix = str | bytes | None

HEADER_BYTES: Final = 5
"""The most that MessagePack adds to a list or to bytes."""

log = logging.getLogger("paxos.objects")


class SharedObject(Named):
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

    def __bool__(self) -> NoReturn:
        method = "get" if self.word == "counter" else "size"
        raise TypeError(f"{self!r} has no truth value: call its method `{method}`")

    @cached_property
    def kind(self) -> str:
        """The declared type, such as `dict[str, int]`. All clients must declare the same one."""
        parameters = ", ".join(coder.kind for coder in self._coders)
        return f"{self.word}[{parameters}]" if parameters else self.word

    @cached_property
    def _coders(self) -> tuple[Coder[Any], ...]:
        """A coder for each type parameter, as in `Dict[str, int](cluster, name)`."""
        types = get_args(getattr(self, "__orig_class__", None))
        parameters = getattr(self, "__parameters__", ())
        if len(types) != len(parameters):
            example = f"{type(self).__name__}[...](cluster, {self.name!r})"
            raise MisuseError(f"type parameters are required, as in {example}")
        return tuple(map(coder_for, types))

    async def delete(self, *, holding: HeldLock | None = None) -> bool:
        """Delete the object and all its contents.

        Afterward, the name can be reused with any type.

        Args:
            holding: Write only if this lock is still held.

        Returns:
            Whether the object existed.
        """
        call = Objects.delete.call(self._name, self.kind)
        return await self._write(call, holding, removes=True)

    async def size(self, *, stale: bool = False) -> int:
        """Return the number of items.

        Args:
            stale: Allow a result that misses recent writes. This needs no quorum.
        """
        return await self._cluster.read(Objects.size.call(self._name, self.kind), stale=stale)

    def _write(
        self,
        call: Call[R],
        holding: HeldLock | None,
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

    async def _stored_key(
        self, key: object, *, to_store: bool = False, stale: bool = False
    ) -> bytes:
        """Return the bytes under which a key is stored. Equal keys have the same bytes.

        Old data may have a key in the form it was given. Such an entry is not moved.
        """
        coder = self._coders[0]
        given = coder.encode(key, to_store=to_store, is_key=True)
        canonical = coder.canonical(given)
        if given != canonical and await self._get(given, stale=stale) is not None:
            return given
        return canonical

    async def _set_ttl(self, key: bytes, ttl: object, holding: HeldLock | None) -> bool:
        call = Objects.set_ttl.call(self._name, self.kind, key, lifetime_of(ttl).ttl)
        return await self._write(call, holding, key)

    async def _ask_about(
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
        return limit - len(MARK + call.payload)

    async def _time_left(self, key: bytes) -> float | None:
        call = Objects.time_left.call(self._name, self.kind, key)
        milliseconds = await self._cluster.read(call)
        return None if milliseconds is None else milliseconds / 1000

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
        steps = self._reader(prefix).copy()
        result = None
        while True:
            try:
                step = steps.send(result)
            except StopIteration as end:
                entries: Entries = end.value
                return entries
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


async def paced(items: Iterable[R]) -> AsyncGenerator[R]:
    """Yield the items, and let other tasks run between batches."""
    for batch in batches(items):
        if batch is None:
            await asyncio.sleep(0)
            continue
        for item in batch:
            yield item
