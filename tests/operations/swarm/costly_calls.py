"""Calls that need much time or space. None of them may cost the quorum."""

import asyncio
import sys
import tempfile
from collections import Counter
from contextlib import contextmanager
from unittest.mock import patch

from operations.swarm import app
from operations.swarm.clients import error_of
from operations.swarm.features import action
from operations.swarm.sick_hosts import write_with_new_client
from operations.swarm.sqlite_syncs import temporary_files_only_in
from operations.swarm.stalls import Stalls
from paxos.runtime._driver.interrupts import QueryTimeout
from paxos.runtime._monitors import slow_queries
from paxos.sqlite._reading.readers import Readers
from paxos.state_machine._classic import containers, item_index, journal, undo
from paxos.testing._virtual_network import current_host

ENDLESS = 60
"""Seconds for which a query runs unless it is interrupted."""

CONTAINER_FILES = frozenset(module.__file__ for module in (containers, item_index, journal, undo))


@contextmanager
def _computing_in_virtual_time(site, stalls):
    """Let `app.compute` block a classic node. Yield the list of the nodes that have run it.

    The node's own watchdog decides what to do. Its thread, socket and interrupt are stand-ins.
    """
    blocked = []

    def compute(seconds):
        node = site.current_node()
        blocked.append(node.name)
        interval, check = node.server.world.disk._idle_check
        for _ in range(round(seconds / interval)):
            stalls.block(node.process.host, interval)
            check()

    def send_now(client, frame):
        client.announce(frame)
        return True

    def interrupt(_thread):
        raise QueryTimeout

    watchdog = patch.multiple(
        slow_queries,
        monotonic=lambda: stalls.time_on(current_host()),
        is_client_on=lambda _loop, _address: False,
        _send_now=send_now,
        interrupt_query=interrupt,
    )
    with watchdog, patch.object(app, "compute", compute):
        yield blocked


@action("!message_network")
async def ask_slow_query(operator):
    """A slow query is answered, and an endless one is refused. Each runs on one node, once."""
    seconds = operator.rng.choice([3, 6, ENDLESS])
    query = operator.clients.shop.forecast.call(seconds)
    stalls = Stalls(operator.site.network)
    with (
        _computing_in_virtual_time(operator.site, stalls) as blocked,
        operator.site.code.taking(query, seconds) as runs,
        operator.expecting("it was interrupted|the query has run for more"),
    ):
        async with stalls.enabled(), operator.admin() as client:
            asking = error_of(client.ask(query, timeout=ENDLESS))
            error, _ = await asyncio.gather(asking, _write_soon(operator))
    assert len(blocked + runs) == 1, f"outage: one query has blocked {blocked + runs}"
    if seconds == ENDLESS:
        assert "do less work" in str(error), f"no remedy: an endless query gives {error!r}"
    else:
        assert error is None, f"needless refusal: {error!r}"


async def _write_soon(operator):
    await operator.pause(0, 0.5, 2)
    await write_with_new_client(operator)


@action("sqlite", weight=0.5)
async def ask_endless_sql(operator):
    """SQLite is interrupted, in real time, while the latest orders may be uncommitted."""
    read = Readers.read

    def read_briefly(readers, query, _seconds):
        return read(readers, query, 0.002)

    clients = operator.clients
    await clients.order("basic")
    with patch.object(Readers, "read", read_briefly):
        error = await error_of(clients.ask(clients.shop.count_to.call(2_000_000)))
    assert "took more than" in str(error), f"missed refusal: endless SQL gives {error!r}"


@action("sqlite")
async def update_on_read_only_root(operator):
    """Restart where only the data is writable, and run a statement with a large journal."""
    clients = operator.clients
    await operator.end(*operator.members)
    with (
        temporary_files_only_in([node.path for node in operator.members]) as files,
        patch.object(tempfile, "tempdir", str(operator.site.new_path())),  # it does not exist
    ):
        operator.start(*operator.members)
        error = await error_of(clients.call(clients.shop.revise_drafts.call(300)))
        await operator.check_replicas()
    assert error is None, f"needless refusal: {error!r}"
    assert files, "unbounded: the journal of a large statement is in memory"


@action("!once !sqlite", weight=0.5)
async def move_many_records(operator):
    """The work of the state's containers grows no faster than the number of records."""
    method = operator.rng.choice(["sort", "reverse"])
    small = await _work_to_move(operator, method, 50)
    large = await _work_to_move(operator, method, 200)
    assert large < 5 * small, f"quadratic: {method} takes {small} steps, and then {large}"


async def _work_to_move(operator, method, records):
    """Return the most calls that one node makes inside the containers."""
    clients = operator.clients
    calls = Counter()

    def count(frame, _event, _argument):
        if frame.f_code.co_filename in CONTAINER_FILES:
            calls[current_host()] += 1

    await operator.check_replicas()
    before = sys.gettrace()
    sys.settrace(count)
    try:
        await clients.call(clients.shop.move_drafts.call(method, records))
    finally:
        sys.settrace(before)
    await clients.call(clients.shop.move_drafts.call(method, 0))  # so that the state stays small
    return max(calls.values())
