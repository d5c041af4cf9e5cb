"""Edits that change what a command did.

New code never rewrites what was acknowledged, and going back to the old code works.
"""

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from operations.swarm import messages
from operations.swarm.app import holds, shop_of
from operations.swarm.backups import take_backup, take_snapshots
from operations.swarm.deploys import acknowledge, try_release
from operations.swarm.faults import crash_soon
from operations.swarm.features import action
from operations.swarm.operator import COMPARISON_SECONDS, RECORD_SECONDS, VERDICT_SECONDS

OTHER_PRICE = 50


def _succeeds(order):
    return order.plan != "unknown"


class Edit(NamedTuple):
    tags: str
    needs: str = ""
    changes: Callable = _succeeds
    """Whether it changes the effect of an order."""

    plan: str = "basic"
    """An order that shows the change."""

    is_only_in_state: bool = False
    """If true, only a clean stop is certain to record what reveals it."""

    weight: int = 1


EDITS = (
    Edit(
        "fixed_in_place",
        changes=lambda order: order.plan == "unknown",
        plan="unknown",
        weight=2,
    ),
    Edit("rejects_all", changes=lambda _: True),
    Edit("early_status v2", "sqlite !v2_active", weight=4),
    Edit("other_price", is_only_in_state=True),
    Edit("other_constant", is_only_in_state=True),
    Edit("other_helper", is_only_in_state=True),
    Edit("other_job", "jobs"),
    Edit("other_timer", "timers", lambda order: _succeeds(order) and order.delay is not None),
)


def _draw_edit(operator):
    situation = operator.situation
    edits = [edit for edit in EDITS if holds(edit.needs, situation)]
    return operator.rng.choices(edits, [edit.weight for edit in edits])[0]


async def _until_decided(operator, nodes):
    """Wait until each node serves or has refused to. Without a quorum, some do neither."""

    def is_decided(node):
        return node.refusal or (node.is_ready and operator.has_caught_up(node))

    await operator.happens(lambda: all(map(is_decided, nodes)), VERDICT_SECONDS)


async def _start_edited(operator, edit, nodes):
    for node in nodes:
        node.release = operator.release.union(edit.tags.split())
        node.may_refuse = True
    operator.start(*nodes)
    await _until_decided(operator, nodes)
    for node in nodes:
        if node.refusal:
            operator.performed["refused starts"] += 1
            assert _has_run_changed(operator, edit, node), f"needless refusal: {node.refusal}"
            _check_remedy(node, messages.offers_earlier_code)


def _check_remedy(node, is_offered):
    assert is_offered(node.refusal), f"no remedy: {node.refusal}"


def _has_run_changed(operator, edit, node):
    orders = operator.clients.orders
    return any(edit.changes(orders[number]) for number in node.environment.orders_run)


def _check_not_approved(operator, edit, order, first_slot):
    """An edit passes unless the node would replay an order that shows it."""
    statuses = [node.server.status() for node in operator.members]
    is_replayed = all(status.snapshot_below <= first_slot for status in statuses)
    trial = try_release(operator, operator.release.union(edit.tags.split()))
    if is_replayed and edit.changes(order) and "sqlite" not in operator.release:
        assert trial.problems or trial.doubts, f"missed alarm: try-deploy approves {edit.tags}"


async def _go_back(operator, nodes):
    await operator.end(*nodes)
    for node in nodes:
        node.release = operator.release
    operator.start(*nodes)


@action("!once", weight=7)
async def edit_history(operator):
    """Restart one node or all with an edit, make no new calls, and go back."""
    edit = _draw_edit(operator)
    await operator.pause(0, COMPARISON_SECONDS)
    first_slot = (await operator.leader()).server.replica.applied_below
    await operator.clients.order(edit.plan)
    order = operator.clients.orders[max(operator.clients.orders)]
    await operator.clients.work(2)
    if "jobs" in operator.release and operator.chance(0.5):
        while await operator.clients.finish_job():
            pass
    await operator.check_replicas()
    is_killed = "kills" in operator.switches and not edit.is_only_in_state and operator.chance(0.7)
    shortest_wait = RECORD_SECONDS if is_killed else 0
    await asyncio.sleep(operator.rng.choice([shortest_wait, COMPARISON_SECONDS]))
    if "tries_deploys" in operator.switches:
        _check_not_approved(operator, edit, order, first_slot)
    nodes = operator.rng.choice([operator.members, [operator.rng.choice(operator.members)]])
    await operator.end(*nodes, way="kills" if is_killed else "stops")
    with operator.step(edit.tags.split()[0]):
        async with operator.expecting_alarms():
            await _start_edited(operator, edit, nodes)
            serving = [node for node in nodes if node.is_ready and operator.has_caught_up(node)]
            problems = list(filter(None, map(operator.problem_of, serving)))
            await _go_back(operator, nodes)
            for node in nodes:
                node.may_refuse = False
        assert not problems, f"rewritten: {problems[0]}"


@action("!once peers !message_network", weight=3)
async def edit_one_follower(operator):
    """Let a follower run new calls with an edit, go back, and repair it if necessary."""
    edit = _draw_edit(operator)
    await operator.check_replicas()
    node = await operator.follower()
    source = await operator.leader()
    if operator.chance(0.5):
        await take_backup(operator, node)  # so that it replays nothing, and starts
    with operator.step(edit.tags.split()[0]):
        async with operator.expecting_alarms():
            await operator.end(node)
            await _start_edited(operator, edit, [node])
            await operator.clients.order(edit.plan)
            await operator.clients.order("quoted")
            await operator.pause(0.5, COMPARISON_SECONDS)
            await _go_back(operator, [node])
            if "faults_in_procedures" in operator.switches:
                await crash_soon(operator, node, syncs=50, timeout=5)
            await _recover(operator, node, source)


@action("!once peers !message_network", weight=1.5)
async def edit_majority(operator):
    """Let all followers run a new call with an edit. The one correct state must survive."""
    edit = _draw_edit(operator)
    await take_snapshots(operator)
    correct = await operator.leader()
    async with operator.expecting_alarms():
        for node in operator.others(correct):
            await operator.end(node)
            await _start_edited(operator, edit, [node])
        await operator.make_leader(correct)
        await operator.clients.order("quoted" if edit.plan == "basic" else edit.plan)
        await operator.pause(0.5, COMPARISON_SECONDS, 10)
        for node in operator.others(correct):
            await _go_back(operator, [node])
            await _recover(operator, node, correct)


@action("!once peers !message_network !sqlite", weight=5)
async def roll_out_edit(operator):
    """A follower runs a new call with an edit. The next one must not take that for the truth."""
    edit = _draw_edit(operator)
    await take_snapshots(operator)
    correct = await operator.leader()
    first, second = operator.rng.sample(operator.others(correct), 2)
    async with operator.expecting_alarms():
        await operator.end(first)
        await _start_edited(operator, edit, [first])
        await operator.make_leader(correct)
        await operator.clients.order(edit.plan)
        await operator.check_replicas([second])
        await operator.pause(0.5, COMPARISON_SECONDS)
        await operator.end(second, way="stops")
        await _start_edited(operator, edit, [second])
        if second.is_ready:
            problem = operator.problem_of(second)
            assert not problem, f"rewritten: {problem}"
        await _go_back(operator, [second])
        second.may_refuse = False
        await operator.check_replicas([second])
        await _go_back(operator, [first])
        await _recover(operator, first, correct)


async def _recover(operator, node, source):
    """Repair a node that runs the right code again, unless its replay has restored it."""

    def is_well():
        if not (node.is_ready and operator.has_caught_up(node)):
            return False
        return not node.has_alarm and node.state == source.state

    await asyncio.sleep(COMPARISON_SECONDS)
    await operator.happens(lambda: node.refusal or is_well(), operator.rng.choice([5, 15]))
    if is_well():
        node.may_refuse = False
        return
    if node.refusal:
        _check_remedy(node, messages.offers_repair)
    elif not operator.has_alarm():
        assert operator.has_large_state, f"missed alarm: {node} differs"
        assert await operator.compare(), f"missed alarm: {node} passes a comparison"
    await operator.repair(node, source)


@action("!once", weight=1.5)
async def keep_calls_of_wrong_code(operator):
    """Run new calls with a wrong price on all nodes, and go back without losing them."""
    members = operator.members
    edit = Edit("other_price")
    await take_snapshots(operator)
    await operator.end(*members)
    await _start_edited(operator, edit, members)
    await operator.clients.order("basic")
    operator.clients.ledger.surcharges[max(operator.clients.orders)] = OTHER_PRICE
    await operator.check_replicas()
    node = operator.rng.choice(members)
    async with operator.expecting_alarms():
        await operator.end(node, way="stops")
        await _go_back(operator, [node])
        await _until_decided(operator, [node])
        if node.refusal:
            _check_remedy(node, messages.offers_earlier_code)
            await _start_edited(operator, edit, [node])
    for member in members:
        member.may_refuse = False
    await take_snapshots(operator)
    await _go_back(operator, members)


@action("!once peers !message_network !unversioned_command")
async def forget_since(operator):
    """Call a new command while a follower lacks it, and finish the deploy."""
    release = operator.release | {"unversioned_command"}
    last = operator.rng.choice(operator.members)
    await operator.deploy(release, operator.others(last))
    source = operator.rng.choice(operator.others(last))
    await operator.make_leader(source)
    async with operator.expecting_alarms():
        number = next(operator.clients.numbers)
        await operator.clients.call(shop_of(release).mark_twice.call(number))
        await operator.clients.order("basic")
        await operator.pause(0.5, COMPARISON_SECONDS)
        operator.release = release
        await operator.end(last)
        last.release = release
        last.may_refuse = True
        operator.start(last)
        await _recover(operator, last, source)


@action("!once !sqlite !peers")
async def accept_changed_past(operator):
    """Let a replay change the prices, on purpose or because a command is not deterministic."""
    (node,) = operator.members
    await take_snapshots(operator)
    await operator.clients.order("basic")
    await operator.end(node, way="stops")
    node.environment.surcharge = OTHER_PRICE
    node.may_refuse = True
    async with operator.expecting_alarms():
        operator.start(node)
        await _until_decided(operator, [node])
        if node.refusal:
            _check_remedy(node, messages.offers_acceptance)
            operator.start(node, accept_changed_replay=True)
        else:
            assert not node.environment.orders_run, "rewritten: a changed state serves"
        node.may_refuse = False
        await operator.until_ready()
        replayed = node.environment.orders_run
        assert node.has_alarm == bool(replayed), "missed alarm: the replay has changed the state"
        operator.clients.ledger.surcharges |= dict.fromkeys(replayed, OTHER_PRICE)
        await acknowledge(operator)
    await operator.end(node, way="stops")
    operator.start(node)
    await take_snapshots(operator)
    node.environment.surcharge = 0
