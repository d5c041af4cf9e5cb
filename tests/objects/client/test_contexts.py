"""Reusable context managers and the timeouts of watches, without a cluster."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import timedelta
from itertools import count
from typing import Any

import pytest

from objects.local import in_virtual_time
from paxos import MisuseError
from paxos.objects._client.contexts import ReusableContext, block, timed
from paxos.objects._client.entries import OpenEntries


class Resource:
    """Numbers its blocks, and records the exception that ends each."""

    def __init__(self, *, is_exclusive: bool = False) -> None:
        self.exits: list[tuple[int, BaseException | None]] = []
        self._numbers = count(1)
        self.context = ReusableContext(self._use, "resource", is_exclusive=is_exclusive)

    @asynccontextmanager
    async def _use(self) -> AsyncGenerator[int]:
        number = next(self._numbers)
        try:
            yield number
        except BaseException as error:
            self.exits.append((number, error))
            raise
        self.exits.append((number, None))


@in_virtual_time
async def test_one_task_can_leave_its_blocks_in_any_order() -> None:
    resource = Resource()
    stacks = [AsyncExitStack() for _ in range(3)]
    for stack in stacks:
        await stack.enter_async_context(resource.context)
    for index in 1, 0, 2:
        await stacks[index].aclose()
    assert resource.exits == [(2, None), (1, None), (3, None)]


@in_virtual_time
async def test_a_block_that_was_entered_directly_must_be_left_before_the_next_entry() -> None:
    resource = Resource()
    await resource.context.__aenter__()
    with pytest.raises(MisuseError, match="get a new one for each `resource`"):
        await resource.context.__aenter__()
    await asyncio.create_task(resource.context.__aexit__(None, None, None))
    async with resource.context:
        pass
    assert resource.exits == [(1, None), (2, None)]


@in_virtual_time
async def test_a_direct_exit_ends_the_direct_entry_and_not_that_of_a_statement() -> None:
    resource = Resource()
    async with resource.context:
        await resource.context.__aenter__()
        await resource.context.__aexit__(None, None, None)
        assert resource.exits == [(2, None)]


@in_virtual_time
async def test_each_task_leaves_its_own_block() -> None:
    resource = Resource()

    async def use(seconds: float) -> None:
        async with resource.context:
            await asyncio.sleep(seconds)

    await asyncio.gather(use(2), use(1), use(3))
    assert resource.exits == [(2, None), (1, None), (3, None)]


@in_virtual_time
async def test_the_inner_manager_gets_the_exception_and_may_suppress_it() -> None:
    received = []

    class Manager:
        async def __aenter__(self) -> None: ...

        async def __aexit__(self, *details: object) -> bool:
            received.append(details == (KeyError, error, error.__traceback__))
            return True

    error = KeyError()
    async with ReusableContext(Manager, "manager"):
        raise error
    assert received == [True]


@pytest.mark.parametrize("interrupt", [KeyboardInterrupt(), SystemExit()], ids=repr)
@pytest.mark.parametrize("step", ["add", "left_by", "remove"])
@in_virtual_time
async def test_an_interrupt_while_entering_or_leaving_ends_only_that_block(
    step: str, interrupt: BaseException, monkeypatch: pytest.MonkeyPatch
) -> None:
    resource = Resource(is_exclusive=True)  # its entries are added once they have a block
    original = getattr(OpenEntries, step)

    def interrupted(*arguments: Any) -> None:
        monkeypatch.setattr(OpenEntries, step, original)
        original(*arguments)
        raise interrupt

    async def use() -> None:
        monkeypatch.setattr(OpenEntries, step, interrupted)
        with pytest.raises(type(interrupt)):
            async with resource.context:
                pass

    async with resource.context:
        await use()
        await asyncio.create_task(use())
        assert resource.exits == [(2, interrupt), (3, interrupt)]
    assert resource.exits[2:] == [(1, None)]


@in_virtual_time
async def test_the_inner_manager_gets_an_interrupt_as_it_would_from_its_block(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    received = []

    class Manager:
        async def __aenter__(self) -> None: ...

        async def __aexit__(
            self, kind: object, error: BaseException | None, traceback: object
        ) -> None:
            received.append((kind, traceback is error.__traceback__))

    monkeypatch.setattr(OpenEntries, "add", lambda *_: sys.exit())
    with pytest.raises(SystemExit):
        await ReusableContext(Manager, "manager", is_exclusive=True).__aenter__()
    assert received == [(SystemExit, True)]


@in_virtual_time
async def test_a_block_function_passes_its_arguments_to_each_entry() -> None:
    @block
    async def open_cluster(name: str, *, node: str = "A") -> AsyncGenerator[tuple[str, str]]:
        yield name, node

    context = open_cluster("shop", node="B")
    for _ in range(2):
        async with context as opened:
            assert opened == ("shop", "B")
    assert open_cluster.__name__ == "open_cluster"


def test_an_attribute_outside_the_block_is_named_with_the_remedy() -> None:
    context: Any = Resource().context
    message = "'acquire' is not available outside the block: write `async with resource:`"
    with pytest.raises(AttributeError, match=message):
        context.acquire()


# Watches.


async def after(*delays: float, closed: list[bool] | None = None) -> AsyncGenerator[float]:
    try:
        for delay in delays:
            await asyncio.sleep(delay)
            yield delay
        raise TimeoutError("of the source")
    finally:
        if closed is not None:
            closed.append(True)


@pytest.mark.parametrize("timeout", [2, timedelta(seconds=2)], ids=repr)
@in_virtual_time
async def test_the_timeout_of_a_watch_applies_to_each_wait(timeout: float | timedelta) -> None:
    watch = timed(after(1.5, 1.5, 3), timeout)
    assert await anext(watch) == 1.5
    await asyncio.sleep(10)  # the consumer's own time does not count
    assert await anext(watch) == 1.5
    with pytest.raises(TimeoutError, match=r"the watch saw no change within 2\.0 seconds"):
        await anext(watch)
    assert asyncio.get_running_loop().time() == pytest.approx(15)


@in_virtual_time
async def test_a_watch_passes_on_a_timeout_of_its_source() -> None:
    with pytest.raises(TimeoutError, match="of the source"):
        await anext(timed(after(), 2))


@in_virtual_time
async def test_closing_a_watch_closes_its_source() -> None:
    closed: list[bool] = []
    source = after(1, 1, closed=closed)
    watch = timed(source, None)
    await anext(watch)
    await watch.aclose()
    assert closed


@in_virtual_time
async def test_a_watch_refuses_a_negative_timeout() -> None:
    with pytest.raises(MisuseError, match="`timeout` must be a non-negative number"):
        await anext(timed(after(1), -1))
