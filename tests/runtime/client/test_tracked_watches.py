"""On real nodes, only the writes of what a watched query has read make it run again."""

import asyncio

import pytest

from paxos.objects import with_objects
from paxos.runtime import serve_log
from paxos.state_machine import TypedStateMachine, command, query
from runtime.event_loop import in_event_loop

runs = []


class Stock(TypedStateMachine):
    counts: dict[str, int] = {f"item {n}": 0 for n in range(1000)}  # noqa: RUF012 - it is copied
    """A small dict would be stored as one value."""

    @command
    def add(self, item: str) -> None:
        self.counts[item] = self.counts.get(item, 0) + 1

    @query
    def count(self, item: str) -> int:
        runs.append(item)
        return self.counts.get(item, 0)


@pytest.mark.parametrize("machine", [Stock, with_objects(Stock)])
@in_event_loop
async def test_a_watch_runs_once_for_each_change_of_its_key(log_of_one, machine):
    runs.clear()
    server = serve_log(log_of_one.cluster, log_of_one.data_dir("A"), machine)
    async with server, log_of_one.client() as client:
        await client.call(Stock.add.call("milk"))
        counts = client.watch(Stock.count.call("tea"))
        assert await anext(counts) == 0
        change = asyncio.ensure_future(anext(counts))
        for _ in range(5):
            await client.call(Stock.add.call("milk"))
            await asyncio.wait([change], timeout=2.0)  # in virtual time; the poll is renewed
        await client.call(Stock.add.call("tea"))
        assert await change == 1
        await counts.aclose()
    assert runs == ["tea", "tea"]
