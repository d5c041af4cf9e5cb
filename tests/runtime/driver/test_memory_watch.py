"""A call that keeps allocating is abandoned while its node still has memory."""

import asyncio
import sys
import weakref

import pytest

from paxos.runtime import RefusedError, serve_log
from paxos.runtime._driver import memory_watch
from paxos.state_machine import TypedStateMachine, command, query
from runtime.event_loop import TIMEOUT, in_real_time
from runtime.log_loopback import log_loopback

FREE = memory_watch.RESERVE + (32 << 20)
CHUNK = 1 << 20

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports free memory"),
]


class Chunk(list):
    __hash__ = object.__hash__


chunks = weakref.WeakSet()


def allocate_forever():
    kept = []
    while True:
        if len(kept) * CHUNK < FREE:
            kept.append(Chunk([bytearray(CHUNK)]))
            chunks.add(kept[-1])
            sum(range(20_000))


class Shop(TypedStateMachine):
    sold: int = 0

    @command
    def sell(self) -> int:
        self.sold += 1
        return self.sold

    @command
    def pack(self) -> None:
        self.sold += 1
        allocate_forever()

    @query
    def report(self) -> None:
        allocate_forever()


@pytest.fixture(autouse=True)
def container(monkeypatch):
    """A cgroup raises no `MemoryError`."""
    monkeypatch.setattr(memory_watch, "free_pages", lambda _: FREE - len(chunks) * CHUNK)


@pytest.mark.parametrize("is_query", [False, True])
@in_real_time
async def test_only_that_call_fails_and_its_memory_is_freed(tmp_path, is_query):
    with log_loopback(tmp_path, "A") as log:
        async with (
            serve_log(log.cluster, log.data_dir("A"), Shop) as server,
            server.client() as client,
        ):
            calling = client.ask(Shop.report.call()) if is_query else client.call(Shop.pack.call())
            with pytest.raises(RefusedError if is_query else MemoryError, match="endless loop"):
                await calling
            assert await client.call(Shop.sell.call()) == 1
            async with asyncio.timeout(TIMEOUT):
                while chunks:
                    await client.call(Shop.sell.call())
