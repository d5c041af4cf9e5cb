"""A cluster refuses growth when `docs/internals/headroom.md` says so, and only then.

The checks know the size of the state from what they have stored, and never ask a node for it.
"""

import asyncio
from contextlib import closing
from functools import partial
from typing import NamedTuple
from unittest.mock import patch

from operations.hosts import TIMEOUT
from operations.promises import FILLER
from operations.swarm.backups import take_backup, take_snapshots
from operations.swarm.clients import error_of
from operations.swarm.faults import disturb, replace_member
from operations.swarm.features import SMALL_SEGMENT_BYTES, action, constants
from operations.swarm.kernel import MEMORY_LIMITS, Resources, used_bytes
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import MARK
from paxos.runtime._monitors import headroom_driver

KIB = 1 << 10
MIB = 1 << 20

VALUE = bytes(1900)
STOCK_BYTES = 200 * KIB
STOCK_KEYS = 56

KEY_OVERHEAD = 400
"""More than a key and its record in the history take, besides their values."""

OTHER_BYTES = 20 * KIB
"""More than the journal, the sessions, the timers and the jobs of a seed take."""

SMALL_STATE = 96 * KIB
SCALED_DOWN = {
    "_engine.capacity.headroom.SMALL_STATE": SMALL_STATE,
    "_engine.capacity.snapshot_schedule.REPORTED_FROM": SMALL_STATE // 4,
}

MEASURE_SECONDS = 3
"""Within this time, a node with a large state measures its room and tells its peers."""

URGENT_SECONDS = 1
"""The same for a node whose room is low already."""

RESUME_SECONDS = 70

FEW_INODES = 4

FILLABLE = "stock !message_network !small_chunks"
"""Lost packets would delay the reports, and small chunks would only be slow."""


async def is_refused(write):
    error = await error_of(write)
    # If an earlier attempt got no answer, the refusal comes as an `UnknownOutcomeError`.
    assert error is None or "the cluster is full" in str(error), f"unavailable: {error!r}"
    return error is not None


async def _count_accepted(write, attempts):
    refusals = await asyncio.gather(*(is_refused(write()) for _ in range(attempts)))
    return refusals.count(False)


async def _touch(clients):
    """Write, because an idle node whose state was small measures only rarely."""
    await clients.call(clients.shop.touch.call(b""))


class Size(NamedTuple):
    """Bounds on the size of the state."""

    low: int
    high: int


class ClassStock:
    """Data in the application's own class."""

    def __init__(self, operator):
        self._operator = operator
        self._clients = operator.clients

    async def fill(self):
        await self._clients.call(self._clients.shop.stock_up.call(b"x", STOCK_BYTES))
        await self._operator.check_replicas()
        await take_snapshots(self._operator)  # only they show that so small a call adds so much
        await _touch(self._clients)
        if size := _database_bytes(self._operator):  # it differs a little between nodes
            return Size(size - OTHER_BYTES, size + OTHER_BYTES)
        # A node subtracts the memory of the history, which is more than its part of the snapshot.
        error = OTHER_BYTES if "objects" in self._operator.situation else KIB
        return Size(STOCK_BYTES - error, STOCK_BYTES + OTHER_BYTES)

    async def add(self, value=b""):
        await self._clients.call(self._clients.shop.stock_up.call(value, 1))

    def growing_command(self):
        return self._clients.shop.stock_up.call(VALUE, 1).payload

    async def check_full(self):
        if "objects" in self._operator.situation:
            write = self._clients.connection.dict[int, int]("cleanup").set(1, 1)
            assert not await is_refused(write), "needless refusal: the objects are small"

    async def clear(self):
        await self._clients.call(self._clients.shop.sell_out.call())


class SharedStock:
    """Data in a shared dict."""

    def __init__(self, operator):
        self._operator = operator
        self._connection = operator.clients.connection
        self._dict = self._connection.dict[int, bytes]("stock")
        self._keys = []

    async def fill(self):
        await asyncio.gather(*(self.add(VALUE) for _ in range(STOCK_KEYS)))
        if self._operator.chance(0.5):
            await take_snapshots(self._operator)
        size = 2 * STOCK_KEYS * len(VALUE)  # each value is also in the history
        return Size(size, size + STOCK_KEYS * KEY_OVERHEAD + OTHER_BYTES)

    async def fill_history(self, size):
        await self.add(VALUE)
        values = [bytes([number + 1]) * len(VALUE) for number in range(size // len(VALUE))]
        await asyncio.gather(*(self._dict.set(self._keys[0], value) for value in values))

    async def add(self, value=b""):
        key = next(self._operator.clients.numbers)
        await self._dict.set(key, value)
        self._keys.append(key)

    def growing_command(self):
        key = str(next(self._operator.clients.numbers)).encode()
        return MARK + Objects.put.call(*FILLER, key, VALUE).payload

    async def check_full(self):
        """Only the writes that may add data are refused, and they have no effect."""
        connection = self._connection
        key = self._keys[0]

        async def add_key(transaction):
            await transaction.dict[int, bytes]("stock").set(-1, b"")

        growing = {
            "a larger value": partial(self._dict.set, key, VALUE + b"x"),
            "a swap": partial(self._dict.compare_and_set, -1, None, b""),
            "a TTL": partial(self._dict.set_ttl, key, 1000),
            "a counter": partial(connection.counter("new").add, 1),
            "a job": partial(connection.queue[int]("tasks").put, 1),
            "a delayed job": partial(connection.queue[int]("tasks").put, 1, delay=5),
            "a transaction": partial(connection.transact, add_key),
        }
        for name, write in growing.items():
            assert await is_refused(write()), f"missed refusal: a full cluster accepts {name}"
        assert not await is_refused(self._dict.set(key, VALUE)), "needless refusal: an overwrite"
        assert await self._dict.size() == len(self._keys), "wrong answer: a refused key exists"

    async def clear(self):
        await self._dict.pop(self._keys[0])
        await self._dict.delete()


def _database_bytes(operator):
    if "sqlite" not in operator.release:
        return 0
    with closing(operator.members[0].shop.open_reader()) as reader:
        tables = "pragma_page_count, pragma_freelist_count, pragma_page_size"
        select = f"select (page_count - freelist_count) * page_size from {tables}"  # noqa: S608 - a constant
        return reader.execute(select).fetchone()[0]


def _resources_for(operator, size):
    """Return a host with just enough memory, or disk space, for a state of this size."""
    memory_limit = operator.rng.choice(MEMORY_LIMITS)
    if "sqlite" in operator.release:
        return Resources(disk_bytes=2 * size + 144 * MIB, memory_files=memory_limit(0))
    if operator.chance(0.4):
        return Resources(disk_bytes=3 * size + 64 * MIB)
    copy = size // 2 if len(operator.members) == 1 else size
    return Resources(memory_files=memory_limit(copy + size // 2))


def _limit_hosts(operator, size, short):
    for node in operator.members:
        node.resources = _resources_for(operator, size.low if node in short else size.high)
        if node in short and operator.chance(0.15):
            node.resources = Resources(free_inodes=FEW_INODES)
        operator.note(f"  {node} is short: {node in short}, with {node.resources}")


def _add_inodes(operator, size):
    """A delete frees no inodes, and only a small state may grow without them."""
    for node in operator.members:
        if node.resources.free_inodes == FEW_INODES:
            node.resources = _resources_for(operator, size.low)


async def _check_growth(operator, stock, short):
    with_room = [node for node in operator.others(*short) if node.is_running]
    if 2 * len(with_room) > len(operator.members):
        assert not await is_refused(stock.add()), "needless refusal: a quorum has room"
    else:
        assert await is_refused(stock.add()), "missed refusal: no quorum has room"


async def _run_out_of_headroom(operator, stock):
    log_bytes = 16 * MIB if "sqlite" in operator.release else 0  # or it would dwarf a snapshot
    with constants(SCALED_DOWN), patch("paxos._engine.capacity.footprint.MIN_LOG_BYTES", log_bytes):
        if operator.chance(0.4):
            await _check_small_state(operator, stock)
        size = await stock.fill()
        if "peers" in operator.situation and operator.chance(0.15):
            await replace_member(operator)
        await _vary_shortage(operator, stock, size)
        await _grow_to_limit(operator, stock, size)
        _limit_hosts(operator, size, short=operator.members)
        await asyncio.sleep(MEASURE_SECONDS)
        await _check_growth(operator, stock, short=operator.members)
        await stock.check_full()
        await _use_up_reserve(operator, stock, size)
        for node in operator.members:
            assert node.has_logged("running out of room"), f"missed alarm: {node} is short"
        await stock.clear()
        if _database_bytes(operator) + OTHER_BYTES > SMALL_STATE:
            _add_inodes(operator, size)
        await _until_writable(operator, stock)
        await _end_limits(operator)


async def _check_small_state(operator, stock):
    if _database_bytes(operator) + OTHER_BYTES > SMALL_STATE:
        return
    for node in operator.members:
        node.resources = _resources_for(operator, 0)
    await stock.add(VALUE)
    await asyncio.sleep(MEASURE_SECONDS)
    assert not await is_refused(stock.add()), "needless refusal: the state is small"
    await _end_limits(operator)


async def _end_limits(operator):
    for node in operator.members:
        node.resources = Resources()
    await asyncio.sleep(MEASURE_SECONDS)


async def _vary_shortage(operator, stock, size):
    """Make just too many members short, and then one fewer."""
    members = operator.shuffled(operator.members)
    short = members[: (len(members) + 1) // 2]
    _limit_hosts(operator, size, short)
    await disturb(operator)
    await asyncio.sleep(MEASURE_SECONDS)
    await _check_growth(operator, stock, short)
    short.pop()
    _limit_hosts(operator, size, short)
    await asyncio.sleep(URGENT_SECONDS)
    await _check_growth(operator, stock, short)
    if short and operator.chance(0.5):
        absent = operator.rng.choice(members)
        await operator.end(absent)
        await asyncio.sleep(MEASURE_SECONDS)
        await _check_growth(operator, stock, short)
        operator.start(absent)
        await operator.check_replicas()
        await asyncio.sleep(MEASURE_SECONDS)


async def _grow_to_limit(operator, stock, size):
    """Write faster than the nodes measure."""
    fitting = (size.high - size.low) // len(VALUE) + 1
    accepted = await _count_accepted(partial(stock.add, VALUE), fitting + 4)
    operator.note(f"  {accepted} writes are accepted, and at most {fitting} fit")
    assert accepted <= fitting, "missed refusal: a burst exceeds the headroom"


async def _use_up_reserve(operator, stock, size):
    """Urgent writes may add a sixteenth. Allow twice that, because the leader only estimates it."""
    async with operator.admin() as client:
        for _ in range(size.high // 8 // len(VALUE)):
            write = client.command(stock.growing_command(), timeout=TIMEOUT, urgent=True)
            if await is_refused(write):
                return
            operator.performed["writes to the reserve"] += 1
    raise AssertionError("missed refusal: urgent writes exceed the reserve")


async def _until_writable(operator, stock):
    deadline = operator.site.now() + RESUME_SECONDS
    while await is_refused(stock.add()):
        assert operator.site.now() < deadline, "needless refusal: the data was deleted"
        await asyncio.sleep(2)


@action(f"{FILLABLE} !unmarked", weight=10, is_last=True)
async def fill_class(operator):
    await _run_out_of_headroom(operator, ClassStock(operator))


@action(f"{FILLABLE} objects !sqlite", weight=12, is_last=True)
async def fill_objects(operator):
    await _run_out_of_headroom(operator, SharedStock(operator))


@action(f"{FILLABLE} objects", weight=4, is_last=True)
async def reach_quota(operator):
    """Fill the objects up to `object_bytes`, and then their reserve."""
    limit = 64 * KIB
    stock = SharedStock(operator)
    operator.site.object_bytes = limit
    await operator.end(*operator.members)
    operator.start(*operator.members)
    await operator.until_timers_fire()
    history = limit // 4  # no more of it counts
    await stock.fill_history(history)
    fitting = (limit - history) // len(VALUE)
    accepted = await _count_accepted(partial(stock.add, VALUE), fitting + 4)
    await disturb(operator)
    await operator.until_timers_fire()
    while accepted <= fitting and not await is_refused(stock.add(VALUE)):
        accepted += 1
    assert accepted <= fitting, "missed refusal: the objects exceed their limit"
    assert accepted >= 0.6 * fitting, f"needless refusal: only {accepted} values fit"
    await stock.check_full()
    is_marked = "unmarked" not in operator.release
    assert await is_refused(ClassStock(operator).add()) == is_marked, "wrong answer: adds_data"
    await _check_reserve(operator, limit)
    await stock.clear()
    assert not await is_refused(stock.add()), "needless refusal: the data was deleted"


async def _check_reserve(operator, limit):
    """Ephemeral keys may use another sixteenth."""
    async with operator.clients.another(operator.settings()) as connection:
        workers = connection.dict[int, bytes]("workers")
        attempts = limit // 16 // len(VALUE) + 2
        refusals = [
            await is_refused(workers.set(key, VALUE, ephemeral=True)) for key in range(attempts)
        ]
    assert not refusals[0], "needless refusal: the reserve is unused"
    assert refusals[-1], "missed refusal: the reserve is used up"


@action(f"{FILLABLE} small_segments !sqlite", weight=12)
async def overwrite_on_small_disk(operator):
    """Writes that add no data must not let the log fill the disk."""
    clients = operator.clients
    node = operator.rng.choice(operator.members)
    await take_backup(operator, node)  # or the whole log would count as growth of the class
    with (
        constants({"_engine.capacity.headroom.LARGE_WRITE": len(VALUE) // 2}),
        patch.object(headroom_driver, "SEGMENT_BYTES", SMALL_SEGMENT_BYTES),
    ):
        size = used_bytes(node.path) + 6 * SMALL_SEGMENT_BYTES
        node.resources = Resources(disk_bytes=size)
        await _touch(clients)
        await asyncio.sleep(MEASURE_SECONDS)
        for _ in range(24):
            await clients.call(clients.shop.touch.call(VALUE))
            await asyncio.sleep(0.2)
            assert used_bytes(node.path) <= size, f"outage: the log fills the disk of {node}"
        await _end_limits(operator)
