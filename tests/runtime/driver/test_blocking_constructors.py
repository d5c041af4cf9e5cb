"""A machine may have a constructor that refuses to run on an event loop, like Django's ORM."""

import asyncio

import pytest

from paxos.objects import with_objects
from paxos.runtime import serve_log
from paxos.state_machine import TypedStateMachine, command
from runtime.event_loop import TIMEOUT, in_real_time
from runtime.log_loopback import log_loopback


class Seats(TypedStateMachine):
    free: list[int]

    def __init__(self):
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            self.free = list(range(20))
        else:
            raise RuntimeError("you cannot call this from an async context")

    @command
    def book(self) -> int:
        return self.free.pop(0)


@pytest.mark.long
@pytest.mark.parametrize("make", [Seats, with_objects(Seats)])
@pytest.mark.parametrize("snapshot_entries", [3, 1000])
@in_real_time
async def test_such_a_node_starts_and_restarts(tmp_path, make, snapshot_entries):
    booked = []
    with log_loopback(tmp_path, "A") as log:
        cluster = log.with_cluster(snapshot_entries=snapshot_entries).cluster
        for _ in range(2):
            async with (
                serve_log(cluster, tmp_path / "new", make, node_id="A"),
                log.client() as client,
            ):
                booked += [await client.call(Seats.book.call(), timeout=TIMEOUT) for _ in range(10)]
    assert booked == list(range(20))
