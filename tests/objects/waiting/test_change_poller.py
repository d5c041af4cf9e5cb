"""How the watchers of one client share long polls."""

from __future__ import annotations

import asyncio

import pytest

from paxos.objects import MisuseError, UnreachableError
from paxos.objects._machine.structs import RawChange, Watched
from paxos.objects._waiting import watch
from paxos.objects._waiting.watch import MAX_POLLS, OVERHEAD_BYTES, ChangePoller, WatchedChanges
from runtime.event_loop import in_event_loop, turns

CHANGES = [RawChange(1, "a", b"key", b"1")]


class Polls:
    """A poller whose polls wait until the test answers them."""

    def __init__(self) -> None:
        self.poller = ChangePoller(self._fetch)
        self.in_flight: dict[str, asyncio.Future[dict[int, WatchedChanges]]] = {}
        """The result of each poll, by the names of its objects."""

    async def _fetch(self, watched: list[Watched]) -> dict[int, WatchedChanges]:
        names = "".join(each.name for each in watched)
        self.in_flight[names] = asyncio.get_running_loop().create_future()
        try:
            return await self.in_flight[names]
        finally:
            del self.in_flight[names]

    async def watch(self, names: str) -> list[asyncio.Task[WatchedChanges]]:
        """Start a watcher for each letter, all at once."""
        watched = [Watched(name, "dict", 0, b"prefix") for name in names]
        watchers = [asyncio.create_task(self.poller.after(each)) for each in watched]
        await turns(5)
        return watchers

    async def close(self, watchers: list[asyncio.Task[WatchedChanges]]) -> None:
        await self.poller.close()
        assert self.in_flight == {}
        for watcher in watchers:
            with pytest.raises(MisuseError, match="the cluster was closed: watch inside its block"):
                await watcher


@in_event_loop
async def test_only_the_watchers_without_changes_join_the_next_poll() -> None:
    polls = Polls()
    cancelled, idle, changed, behind = await polls.watch("abcd")
    cancelled.cancel()
    polls.in_flight["abcd"].set_result({0: CHANGES, 2: CHANGES, 3: None})
    await turns(5)
    assert (changed.result(), behind.result()) == (CHANGES, None)
    assert list(polls.in_flight) == ["b"]
    await polls.close([idle])


@in_event_loop
async def test_a_failed_poll_raises_in_its_own_watchers_only() -> None:
    polls = Polls()
    cancelled, *failing = await polls.watch("abc")
    others = await polls.watch("d")
    cancelled.cancel()
    error = UnreachableError("no node answered")
    polls.in_flight["abc"].set_exception(error)
    await turns(5)
    assert [watcher.exception() for watcher in failing] == [error, error]
    await polls.close(others)


@in_event_loop
async def test_a_poll_beyond_the_limit_replaces_the_latest_one() -> None:
    polls = Polls()
    watchers = []
    for name in "abcdef"[: MAX_POLLS - 1]:
        watchers += await polls.watch(name)
    earlier = list(polls.in_flight)
    cancelled, kept = await polls.watch("xy")
    cancelled.cancel()
    watchers += await polls.watch("z")
    assert list(polls.in_flight) == [*earlier, "yz"]
    await polls.close([*watchers, kept])


@in_event_loop
async def test_polls_that_have_ended_do_not_count_toward_the_limit() -> None:
    polls = Polls()
    for _ in range(MAX_POLLS):
        (watcher,) = await polls.watch("a")
        polls.in_flight["a"].set_result({0: CHANGES})
        assert await watcher == CHANGES
    watchers = await polls.watch("b") + await polls.watch("c")
    assert list(polls.in_flight) == ["b", "c"]
    await polls.close(watchers)


@pytest.mark.parametrize(("spare_bytes", "groups"), [(0, ["ab", "cd", "e"]), (1, ["abc", "de"])])
@in_event_loop
async def test_a_poll_takes_watchers_until_it_is_full(
    spare_bytes: int, groups: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    size = len("a" + "dict" + "prefix") + OVERHEAD_BYTES
    monkeypatch.setattr(watch, "MAX_BYTES", 2 * size + spare_bytes)
    polls = Polls()
    watchers = await polls.watch("abcde")
    assert list(polls.in_flight) == groups
    await polls.close(watchers)
