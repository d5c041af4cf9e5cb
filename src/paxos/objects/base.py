"""The common part of all objects: a name, a declared type, reading and watching."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator
from contextlib import suppress
from functools import cached_property
from typing import Any, ClassVar, Final, TypeAlias, TypeVar, get_args

from paxos.errors import FaultError, MisuseError
from paxos.objects.client import Calling
from paxos.objects.lock_handle import HeldLock
from paxos.objects.machine import Objects
from paxos.objects.records import Page, RawChange, Watched
from paxos.objects.serializers import Coder, check_text
from paxos.runtime.log_client import UnknownOutcomeError
from paxos.state_machine.application import Call
from paxos.state_machine.sessions import RequestError

RETRY_DELAY: Final = 0.1
"""Seconds until a watcher asks again after an error."""

MAX_TRIES: Final = 10
"""How often an object is read anew if it changes faster than it can be read."""

Entries: TypeAlias = dict[bytes, bytes]

R = TypeVar("R")

log = logging.getLogger("paxos.objects")


class MissedError(FaultError):
    """Some changes are no longer kept, or the asked node has not heard of them yet."""


class Shared:
    """An object that all programs of a cluster share."""

    word: ClassVar[str]
    """The name of its type, without the types inside."""

    def __init__(self, cluster: Calling, name: str) -> None:
        """Use the object of this name. It begins with its first write."""
        self.name = check_text("a name", name)
        self._cluster = cluster

    def __repr__(self) -> str:
        return f"<{self.kind} {self.name!r}>"

    @cached_property
    def kind(self) -> str:
        """Its type, as all programs must declare it: `dict[str, int]`, say."""
        inside = ", ".join(coder.kind for coder in self._coders)
        return f"{self.word}[{inside}]" if inside else self.word

    @cached_property
    def _coders(self) -> tuple[Coder[Any], ...]:
        """Coders for the types inside, as in `Dict[str, int](cluster, name)`."""
        types = get_args(getattr(self, "__orig_class__", None))
        if len(types) != len(getattr(self, "__parameters__", ())):
            name = type(self).__name__
            raise MisuseError(f"say what is in it, as in {name}[...](cluster, {self.name!r})")
        return tuple([Coder[Any](each) for each in types])

    async def delete(self, *, holding: HeldLock | None = None) -> bool:
        """Delete the object with all that it holds. Return whether it existed."""
        call = Objects.delete.call(self.name, self.kind)
        return await self._change_own(call, holding, removes=True)

    async def size(self, *, stale: bool = False) -> int:
        """Return how many items it holds."""
        return await self._cluster.read(Objects.size.call(self.name, self.kind), stale=stale)

    async def _change_own(
        self,
        call: Call[R],
        holding: HeldLock | None,
        key: bytes | None = None,
        *,
        removes: bool = False,
    ) -> R:
        """Change a key, or the whole object, that this program may keep as long as it lives.

        If so, it keeps that no longer, unless it stays as it was.
        """
        locks = self._cluster.locks
        kept, is_same = await locks.forget(self.name, key), True
        try:
            answer = await self._cluster.change(call, holding)
            known: object = answer
            is_same = key is not None and known is False
        except (asyncio.CancelledError, UnknownOutcomeError, RequestError):
            is_same = not removes  # a removed key must not come back
            raise
        finally:
            if is_same:
                locks.remember(kept)
        return answer

    async def _place(self, key: object, *, to_store: bool = False, stale: bool = False) -> bytes:
        """Return the bytes under which a key is stored. Equal keys share them.

        Releases before 0.4.0 stored a key as it was given. Such an entry stays where it is.
        """
        given = self._coders[0].encode(key, to_store=to_store)
        place = self._coders[0].canonical(given)
        if given != place and await self._get(given, stale=stale) is not None:
            return given
        return place

    async def _get(self, place: bytes, *, stale: bool = False) -> bytes | None:
        return await self._cluster.read(Objects.get.call(self.name, self.kind, place), stale=stale)

    def _fits(self, call: Call[Any], holding: HeldLock | None = None) -> bool:
        """Whether this command is within the cluster's size limit."""
        if isinstance(holding, HeldLock):
            call = Objects.guarded.call(holding.lock, holding.fencing_token, call.payload)
        try:
            self._cluster.marked(call)
        except MisuseError:
            return False
        return True

    async def _read(self, *, stale: bool = False) -> tuple[int, Entries]:
        """Return all entries as they were after one change, and the number of that change."""
        for _ in range(MAX_TRIES):
            with suppress(MissedError):
                return await self._read_once(stale=stale)
        raise FaultError(f"{self!r} changes faster than it can be read: try again later")

    async def _read_once(self, *, stale: bool) -> tuple[int, Entries]:
        """Read page by page, and apply what has changed since the first one."""
        page = await self._page(None, 0, stale=stale)
        number, pages = page.number, [page]
        while page.start:
            page = await self._page(page.start, number, stale=stale)
            pages.append(page)
        entries = dict(entry for page in reversed(pages) for entry in reversed(page.entries))
        while number < page.number and (changes := await self._since(number, stale=stale)):
            for change in changes:
                applied(change, entries)
                number = change.number
        return number, entries

    async def _page(self, end: int | None, number: int, *, stale: bool) -> Page:
        call = Objects.page.call(self.name, self.kind, end, number)
        page = await self._cluster.read(call, stale=stale)
        if page is None:
            raise MissedError
        return page

    async def _since(self, number: int, *, stale: bool = False) -> list[RawChange]:
        call = Objects.since.call(self.name, self.kind, number)
        changes = await self._cluster.read(call, stale=stale)
        if changes is None:
            raise MissedError
        return changes

    async def _news(self) -> AsyncGenerator[tuple[bytes, bytes | None]]:
        """Yield each entry, and then each changed one, in order. None stands for a removed value.

        After a long silence, some changes may be gone. Then it yields the differences.
        """
        known, number = Entries(), -1
        while True:
            try:
                number, changes = await self._changes(number, known)
            except FaultError as error:
                log.warning("%r: no news, and trying again: %s", self, error)
                await asyncio.sleep(RETRY_DELAY)
                continue
            for change in changes:
                for key, value in applied(change, known):
                    yield key, value

    async def _changes(self, number: int, known: Entries) -> tuple[int, list[RawChange]]:
        """Wait for the next changes, or return the differences to what is known if some are gone.

        The number is that of the last change that they reflect.
        """
        if number >= 0:
            changes = await self._cluster.news.after(Watched(self.name, self.kind, number))
            if changes is not None:
                return changes[-1].number, changes
        number, entries = await self._read()
        gone = [RawChange(number, self.name, key, None) for key in known if key not in entries]
        new = [
            RawChange(number, self.name, key, value)
            for key, value in entries.items()
            if known.get(key) != value
        ]
        return number, gone + new


def applied(change: RawChange, entries: Entries) -> list[tuple[bytes, bytes | None]]:
    """Apply a change, and return each key that it concerns with its new value."""
    keys = [*entries] if change.key is None else [change.key]
    for key in keys:
        if change.value is None:
            entries.pop(key, None)
        else:
            entries[key] = change.value
    return [(key, change.value) for key in keys]
