"""One host or its links are sick, but not down. A new client's write must still succeed."""

import asyncio
import errno
import os
import socket
import time
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from unittest.mock import patch

from operations.swarm.backups import take_backup, take_snapshots
from operations.swarm.features import action
from operations.swarm.kernel import Resources
from operations.swarm.stalls import Stalls
from paxos.runtime._sockets import dial
from paxos.testing._virtual_network import Listener, current_host

WRITE_SECONDS = 30
"""The bound for that write. These clusters have an election timeout of one second."""

NOTICE_SECONDS = 7
"""Within this time, nodes notice a change of their files, their free space or their peers."""


async def write_with_new_client(operator):
    started = operator.site.now()
    await operator.clients.connect(operator.settings())
    error = await operator.clients.try_order("basic", timeout=WRITE_SECONDS)
    seconds = operator.site.now() - started
    assert error is None, f"unavailable: {error!r}"
    assert seconds < WRITE_SECONDS, f"unavailable: a write takes {seconds:.0f} s"


async def _any_member(operator):
    return await operator.rng.choice([operator.leader, operator.leader, operator.follower])()


def _silence(pipe):
    """Lose all that is sent to this end of a connection, even that the other end has closed."""
    pipe.receive = lambda _: None
    pipe.other._close_other_side = lambda: None


@contextmanager
def _without_descriptors(host):
    real_accept = Listener.accept
    is_leaking = True

    def sleep(_seconds):
        """End the leak, because a save that retries would block the event loop forever."""
        nonlocal is_leaking
        is_leaking = False

    def failing(function):
        def call(*arguments, **options):
            if is_leaking and current_host() is host:
                raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
            return function(*arguments, **options)

        return call

    def accept(listener, other):
        pipe = real_accept(listener, other)
        if is_leaking and listener.host is host:  # the connection waits in the kernel's backlog
            pipe.pause_reading()
            backlog.append(pipe)
        return pipe

    backlog = []
    with (
        patch.object(os, "open", failing(os.open)),
        patch.object(socket.socket, "__init__", failing(socket.socket.__init__)),
        patch.object(Listener, "accept", accept),
        patch.object(time, "sleep", sleep),
    ):
        yield
    for pipe in backlog:
        pipe.close()


@action("peers !message_network", weight=0.7)
async def leak_descriptors(operator):
    node = await _any_member(operator)
    node.may_refuse = True  # it stops if it needs a new file to save a vote
    with operator.expecting(os.strerror(errno.EMFILE)):
        with _without_descriptors(node.process.host):
            await write_with_new_client(operator)
            await operator.clients.work(2)
        await asyncio.sleep(1)
    if node.refusal:
        assert os.strerror(errno.EMFILE) in node.refusal, f"outage: {node.refusal}"
    node.may_refuse = False
    operator.start(node)


@action("peers !message_network", weight=0.7)
async def forget_connections(operator):
    """The proxy of one node, or of all, loses its connections without closing them."""
    nodes = operator.rng.choice([operator.members, [await _any_member(operator)]])
    hosts = [node.process.host for node in nodes]
    await operator.clients.close()
    for pipe in operator.site.network.pipes:
        if pipe.host in hosts or pipe.other.host in hosts:
            _silence(pipe)
    await write_with_new_client(operator)
    await operator.happens(lambda: all(map(operator.has_caught_up, nodes)), WRITE_SECONDS)


@action("host_names !message_network")
async def slow_down_lookups(operator):
    node = operator.rng.choice(operator.members)
    with patch.object(operator.site, "lookup_seconds", operator.rng.choice([5, 15])):
        await operator.clients.close()
        await operator.end(node)
        dial._answers.clear()  # a new process remembers none, but here all share one
        operator.start(node)
        await write_with_new_client(operator)


@action("peers", weight=0.5)
async def block_process(operator):
    """An application blocks its embedded node, as by logging to a pipe that nothing reads."""
    node = await _any_member(operator)
    async with Stalls(operator.site.network).enabled() as stalls:
        async with operator.clients.ordering(2):
            await operator.pause(0.003, 0.03)
            stalls.block(node.process.host, WRITE_SECONDS)
        await write_with_new_client(operator)
        is_blocked = stalls.time_on(node.process.host) > operator.site.now()
        assert is_blocked, "unavailable: a write waits for the blocked node"


@action(weight=0.7)
async def delete_files(operator):
    """A job that deletes old files removes some of a running node, which later restarts."""
    node = operator.rng.choice(operator.members)
    await take_backup(operator, node)
    await operator.pause(0.5, 8)
    pattern = operator.rng.choice(["snapshot*", "snapshot*", "segment*", "*"])
    operator.note(f"  delete {pattern} on {node}")
    files = list(filter(Path.is_file, sorted(node.path.glob(pattern))))
    assert files, f"no file matches {pattern}"
    with operator.expecting("files that were deleted"):
        for file in files:
            file.unlink()
        await write_with_new_client(operator)
        way = operator.way_to_end()
        if way != "stops":
            await asyncio.sleep(NOTICE_SECONDS)
        await operator.end(node, way=way)
    operator.start(node)


async def _order_beyond_last_page(operator):
    """Return an order's error. A database that runs once first fills the pages that it has."""
    order = partial(operator.clients.try_order, "basic", timeout=WRITE_SECONDS)
    if not operator.release >= {"once", "sqlite"}:
        return await order()
    pages = _used_pages(await operator.leader())
    while (error := await order()) is None:
        has_grown = _used_pages(await operator.leader()) > pages
        assert not has_grown, "missed refusal: the database of a full quorum grows"
    return error


def _used_pages(node):
    with closing(node.shop.open_reader()) as reader:
        ((pages,),) = reader.execute("pragma page_count")
        ((free,),) = reader.execute("pragma freelist_count")
    return pages - free


@action("peers small_headroom !unmarked", weight=3)
async def run_short_of_space(operator):
    """One full disk refuses no order, unless the quorum needs that member."""
    await operator.clients.order("basic")
    await take_snapshots(operator)  # so that the size of the state is measured
    short, *spare = operator.shuffled(operator.members)
    short.resources = Resources(disk_bytes=0)
    await asyncio.sleep(NOTICE_SECONDS)
    await write_with_new_client(operator)
    absent = spare[: (len(operator.members) - 1) // 2]
    await operator.end(*absent)
    await asyncio.sleep(NOTICE_SECONDS)
    error = await _order_beyond_last_page(operator)
    # If an earlier attempt got no answer, the refusal comes as an `UnknownOutcomeError`.
    assert "the cluster is full" in str(error), f"missed refusal: a full quorum gives {error!r}"
    await operator.clients.read()
    short.resources = Resources()
    await asyncio.sleep(NOTICE_SECONDS)
    await write_with_new_client(operator)
    operator.start(*absent)
