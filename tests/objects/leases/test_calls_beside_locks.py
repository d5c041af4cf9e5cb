"""A command of a class that runs once neither outlasts a lock, nor holds up its client."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import pytest

from objects.local import on_local_nodes
from paxos import blocking
from paxos.objects import LockLostError, UnknownOutcomeError
from paxos.state_machine import TypedStateMachine, command, query
from runtime.loopback import free_addresses

has_begun, may_end = threading.Event(), threading.Event()


class Tally(TypedStateMachine):
    total: int = 0

    @command
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total

    @command
    def add_slowly(self, amount: int) -> int:
        has_begun.set()
        may_end.wait(60)
        return self.add(amount)

    @query
    def get(self) -> int:
        return self.total


@pytest.fixture
def cluster(tmp_path):
    has_begun.clear()
    may_end.clear()
    with free_addresses(1) as (address,):
        file = tmp_path / "cluster.toml"
        file.write_text(f'cluster = "shop"\nmode = "log"\nnodes.A.address = "{address}"\n')
        with blocking.join(file, "A", machine=Tally), blocking.connect(file) as connected:
            connected.call(Tally.add.call(0), timeout=60)
            yield connected
            may_end.set()


@partial(on_local_nodes, machine=Tally)
async def test_the_calls_behind_a_fenced_one_do_not_see_its_changes(local):
    with suppress(LockLostError):
        async with local.lock("x"):
            await local.call(Tally.add.call(10))
            await local.force_release((await local.contenders("x"))[0])
            late, *free = await asyncio.gather(
                local.call(Tally.add.call(100)),
                *(local.call(Tally.add.call(1), holding=False) for _ in range(3)),
                return_exceptions=True,
            )
    assert isinstance(late, LockLostError)
    assert sorted(free) == [11, 12, 13]
    assert await local.ask(Tally.get.call()) == 13


def test_a_call_that_has_timed_out_has_no_effect_after_the_release(cluster):
    lock = cluster.acquire("x")
    with pytest.raises(UnknownOutcomeError):
        cluster.call(Tally.add_slowly.call(100), timeout=0.3)
    lock.release()
    with cluster.lock("x"):
        may_end.set()
        assert cluster.call(Tally.add.call(1)) == 1


def test_a_client_locks_and_writes_during_its_own_slow_command(cluster):
    with ThreadPoolExecutor(1) as pool:
        slow = pool.submit(cluster.call, Tally.add_slowly.call(1), timeout=60)
        assert has_begun.wait(60)
        for number in range(1, 4):
            with cluster.lock("x"):
                assert cluster.counter("hits").add() == number
        assert not slow.done()
        may_end.set()
        assert slow.result() == 1
