"""A class that runs once is deployed by restarts alone, in any order, and can be rolled back."""

import asyncio

from operations.hosts import TIMEOUT
from operations.swarm.app import shop_of
from operations.swarm.backups import take_snapshots
from operations.swarm.clients import error_of
from operations.swarm.deploy_checks import check_refused_start
from operations.swarm.faults import some_members
from operations.swarm.features import action
from operations.swarm.ledger import PRICES
from operations.swarm.status import run_status
from paxos.state_machine import CommandError

EDITS = ("other_price", "coupons", "renamed", "reworded")
"""Coupons are a new field of each receipt, and a new attribute."""

UNSAFE_EDITS = (("undeclared_rename", "StoredAs"), ("retyped_field", "tags"))
"""Each with a part of its refusal."""

RAISE = 50
SURCHARGE = 30


async def until_converted(operator, notice="the class may be edited"):
    """Run `paxos status` until it has this notice. A restored cluster may have no boundary."""
    if not operator.has_boundary:
        return
    deadline = operator.site.now() + TIMEOUT
    while True:
        report = await run_status(operator.site, operator.settings(), compare=False)
        if notice in " ".join(report.lines):
            return
        assert operator.site.now() < deadline, f"stuck: paxos status never says {notice!r}"
        await asyncio.sleep(1)


async def become_natural(operator):
    """Once status allows it, add what a classic class must not have: see `Shop.buy`."""
    with operator.step("become_natural"):
        await until_converted(operator)
        await _deploy(operator, operator.release | {"natural"})
        operator.clients.deploy(operator.release)
        await operator.clients.order("basic")


async def _deploy(operator, release):
    if operator.chance(0.6):
        await operator.deploy(release)
        return
    operator.release = release
    async with operator.clients.ordering():
        await operator.pause(0.003, 0.03, 0.5)
        await operator.end(*operator.members)
        for node in operator.members:
            node.release = release
        operator.start(*operator.members)


def _allow_markup(ledger, cents):
    ledger.markups |= {markup + cents for markup in ledger.markups}


async def _check_price(operator, markup=0):
    """The next order has the price of the deployed code."""
    await operator.clients.order("basic")
    await operator.check_replicas()
    event = operator.members[0].state.events[operator.clients.ledger.length - 1]
    markup += RAISE if "other_price" in operator.release else 0
    assert event.cents == PRICES[event.version] + markup, f"wrong answer: it costs {event.cents}"


@action("once !natural", weight=10)
async def use_natural_python(operator):
    await become_natural(operator)


@action("natural", weight=14)
async def edit_class(operator):
    """Deploy some edits. Perhaps go back first, after they have reached a leader."""
    edits = set(operator.rng.sample(EDITS, operator.rng.randint(1, 3)))
    old = operator.release
    new = old ^ edits | old & {"coupons"}  # a lasting removal would need a declaration
    if "other_price" in new - old:
        _allow_markup(operator.clients.ledger, RAISE)
    if operator.chance(0.5):
        with operator.step("roll_back_edit"):
            await _roll_back(operator, old, new)
    await _deploy(operator, new)
    await _check_price(operator)


async def _roll_back(operator, old, new):
    nodes = some_members(operator)
    await operator.deploy(new, nodes)
    await operator.make_leader(nodes[0])
    await operator.clients.order("basic")
    if operator.chance(0.3):
        await take_snapshots(operator)
    await operator.deploy(old, nodes)
    await _check_price(operator)


@action("natural !sqlite", weight=2)
async def start_unsafe_edit(operator):
    edit, reason = operator.rng.choice(UNSAFE_EDITS)
    await operator.clients.order("basic")
    await check_refused_start(operator, operator.release | {edit}, reason)


@action("once peers", weight=2)
async def call_new_command(operator):
    """One member has a new command, which succeeds exactly if that one leads."""
    clients = operator.clients
    release = operator.release | {"unversioned_command"}
    node = operator.rng.choice(operator.members)
    await operator.deploy(release, [node])
    for leader in operator.shuffled([node, operator.rng.choice(operator.others(node))]):
        await operator.make_leader(leader)
        number = next(clients.numbers)
        error = await error_of(clients.call(shop_of(release).mark_twice.call(number)))
        await operator.check_replicas()
        marks = [it for it in node.state.events if it.kind == "mark" and abs(it.number) == number]
        assert len(marks) == (0 if error else 2), f"wrong replica: {marks} after {error!r}"
        if "message_network" not in operator.switches:  # it may change the leader
            assert (error is None) == (leader is node), f"wrong answer: {leader} gives {error!r}"
        is_clear = isinstance(error, CommandError) and "mark_twice" in str(error)
        assert error is None or is_clear, f"no remedy: {error!r}"
    await operator.deploy(operator.release, [node])


@action("once !message_network", weight=2)
async def read_local_setting(operator):
    """A command reads a setting that differs on the leader's host. All nodes keep its result."""
    leader = await operator.leader()
    _allow_markup(operator.clients.ledger, SURCHARGE)
    leader.environment.surcharge = SURCHARGE
    await _check_price(operator, SURCHARGE)
    leader.environment.surcharge = 0
    await operator.deploy(operator.release, some_members(operator))
