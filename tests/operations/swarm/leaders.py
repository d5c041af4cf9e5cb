"""The leader fails while it runs commands, or while their records are on their way."""

import asyncio

from operations.hosts import TIMEOUT
from operations.swarm.clients import error_of
from operations.swarm.faults import crash_soon
from operations.swarm.features import action

ENDLESS = 600
MAX_COMMAND_SECONDS = 15

LARGE_BYTES = 30_000
"""A record of this size has several parts."""


async def _restart(operator, leader):
    await operator.end(leader)
    await operator.pause(0, 0.3, 2)
    operator.start(leader)


async def _crash(operator, leader):
    await crash_soon(operator, leader, syncs=6)


async def _isolate(operator, leader):
    await operator.site.isolate(leader, operator.rng.choice([0.5, 2, 4]))


async def _hand_over_and_back(operator, leader):
    await operator.make_leader(operator.rng.choice(operator.others(leader)))
    if operator.chance(0.5):
        await operator.make_leader(leader)


async def _depose(operator, leader, *delays):
    faults = [_restart]
    if "power_cuts" in operator.switches:
        faults.append(_crash)
    if "peers" in operator.situation:
        faults += [_isolate, _hand_over_and_back]
    await operator.pause(*delays)
    await operator.one_of(faults, leader)


@action("once", weight=6)
async def depose_during_burst(operator):
    """Each record of a burst builds on the one before, and some of them are lost."""
    leader = await operator.leader()

    async def order():
        await operator.pause(0, 0.002, 0.01, 0.3)
        await operator.clients.order()

    async with asyncio.TaskGroup() as tasks:
        for _ in range(10):
            tasks.create_task(order())
        await _depose(operator, leader, 0.001, 0.004, 0.01, 0.2)


@action("once stock", weight=3)
async def depose_during_large_command(operator):
    clients = operator.clients
    leader = await operator.leader()
    async with clients.ordering(2), asyncio.TaskGroup() as tasks:
        tasks.create_task(clients.call(clients.shop.stock_up.call(b"x", LARGE_BYTES)))
        await _depose(operator, leader, 0.002, 0.004, 0.01, 0.2)
    await operator.check_replicas()
    sizes = _sizes_of_stock(operator.members[0].shop)
    assert sizes == [LARGE_BYTES], f"wrong replica: a large command has stored {sizes}"
    await clients.call(clients.shop.sell_out.call())
    await operator.until_saved()


def _sizes_of_stock(shop):
    if hasattr(shop, "stock"):
        return list(map(len, shop.stock))
    return [size for (size,) in shop.db.execute("select length(items) from stock")]


@action("once", weight=4)
async def run_slow_command(operator):
    """A slow command takes effect once, and an endless one never. Neither costs the leadership."""
    clients = operator.clients
    await clients.order("basic")
    leader = await operator.leader()
    seconds = operator.rng.choice([0.5, 3, 6, ENDLESS])
    number = next(clients.numbers)
    mark = clients.shop.mark.call(number)
    is_calm = operator.chance(0.5)
    meanwhile = _use_objects(operator) if is_calm else _depose(operator, leader, 0.1, seconds % 7)
    with operator.site.code.taking(mark, seconds) as runs, operator.expecting("has run for more"):
        calling = error_of(clients.connection.call(mark, timeout=3 * MAX_COMMAND_SECONDS + TIMEOUT))
        async with clients.ordering(2):
            error, _ = await asyncio.gather(calling, meanwhile)
        await clients.order("basic")
        await operator.check_replicas()
    marks = [it for it in leader.state.events if (it.kind, it.number) == ("mark", number)]
    if seconds == ENDLESS:
        assert "max_command_seconds" in str(error), f"no remedy: an endless command gives {error!r}"
        assert not marks, "wrong replica: an endless command has taken effect"
    else:
        assert error is None, f"needless refusal: {error!r}"
        assert len(marks) == 1, f"wrong replica: a slow command has taken effect {len(marks)} times"
    if is_calm and "message_network" not in operator.switches:
        assert runs == [leader.name], f"outage: one command has run on {runs}"


async def _use_objects(operator):
    """The same client can use the shared objects meanwhile."""
    if "objects" not in operator.situation:
        return
    await asyncio.sleep(0.1)
    started = operator.site.now()
    await operator.clients.connection.counter("visits").add(1)
    is_prompt = operator.site.now() - started < 1 or "message_network" in operator.switches
    assert is_prompt, "unavailable: a slow command delays a shared object"


@action("natural peers", weight=2)
async def break_leader(operator):
    """A command raises `MachineError` on one host. That node stops, and the next leader runs it."""
    leader = await operator.leader()
    leader.may_refuse = True
    leader.environment.is_broken = True
    with operator.expecting("the price list is unreadable"):
        await asyncio.gather(*(operator.clients.order() for _ in range(3)))
        await operator.end(leader, way="stops")
    leader.may_refuse = False
    operator.start(leader)
