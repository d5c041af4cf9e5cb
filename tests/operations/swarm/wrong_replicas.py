"""A node that a quorum has outvoted never serves, spreads its state or gets backed up."""

import asyncio
import sqlite3
from contextlib import closing, suppress

from operations.swarm import messages
from operations.swarm.backups import merge_directories, take_backup, take_snapshots
from operations.swarm.faults import ORDERS_TO_TRIM, add_member, join, start_new_node
from operations.swarm.features import action
from operations.swarm.operator import COMPARISON_SECONDS, VERDICT_SECONDS
from paxos.runtime import RefusedError
from paxos.sqlite._disk.files import current_in
from paxos.state_machine._database.storage import STORAGE_DIR

FOREIGN_ID = 1_000_000

SCAN_SECONDS = 120
"""With `frequent_scans`, a node reads only 2,000 bytes per second."""


@action("!once peers !message_network", weight=5)
async def misconfigure_host(operator):
    """Let a command read a setting that differs on one follower, and repair it only later."""
    await operator.check_replicas()
    wrong = await operator.follower()
    async with operator.expecting_alarms():
        await order_with_surcharge(operator, wrong)
        await _until_outvoted(operator, wrong)
        delays = [restart_wrong_node, return_beside_wrong_node] * 2
        await operator.one_of([*delays, join_beside_wrong_node, back_up_beside_wrong_node], wrong)
        await operator.check_replicas(operator.others(wrong))
        await operator.repair(wrong, operator.rng.choice(operator.others(wrong)))


@action("!once peers !message_network !large_state !huge_state")
async def add_wrong_node(operator):
    wrong = await start_new_node(operator)
    await operator.until(lambda: operator.has_caught_up(wrong), f"{wrong} has caught up")
    async with operator.expecting_alarms():
        await order_with_surcharge(operator, wrong)
        if operator.problem_of(wrong):  # a snapshot may have skipped that order
            await _until_outvoted(operator, wrong)
            with suppress(RefusedError):
                await add_member(operator, wrong)
                raise AssertionError("wrong replica: an outvoted node is added")
        await operator.end(wrong)
        operator.members.remove(wrong)


async def order_with_surcharge(operator, wrong):
    wrong.environment.surcharge = 30
    await operator.clients.order(operator.rng.choice(["basic", "basic", "quoted"]))
    await operator.until(lambda: operator.has_caught_up(wrong), f"{wrong} has caught up")
    wrong.environment.surcharge = 0


async def _until_outvoted(operator, wrong):
    def is_outvoted():
        divergence = wrong.server._monitor.divergence
        if divergence is None or not divergence.difference.attributes:
            return False
        return len(divergence.other_side) == len(operator.members) - 1

    if operator.has_large_state:
        await _compare_large_states(operator)
    assert await operator.happens(is_outvoted, 15), "missed alarm: the states differ"
    await asyncio.sleep(2)  # until the peers have reported that they agree
    _check_out_of_service(operator, wrong)


async def _compare_large_states(operator):
    clients = operator.clients
    if operator.chance(0.5):
        error = await operator.compare()
        assert "have diverged" in error, f"missed alarm: the comparison says {error or 'nothing'}"
        return
    if "sqlite" in operator.release:
        await clients.call(clients.shop.compare_rows.call())
        await operator.happens(lambda: not any(map(_is_scanning, operator.members)), SCAN_SECONDS)
        return
    while True:
        await take_snapshots(operator)
        if len({node.server.status().snapshot_below for node in operator.members}) == 1:
            return


def _is_scanning(node):
    return node.server._monitor._scans._scanner.is_running


def _check_out_of_service(operator, wrong):
    if "stop_serving" in operator.switches:
        assert not wrong.is_ready, f"wrong replica serves: {operator.problem_of(wrong)}"


async def restart_wrong_node(operator, wrong):
    """A restart is no repair, unless its replay happens to be one."""
    await operator.end(wrong)
    wrong.may_refuse = True
    if operator.chance(0.7):
        await _start_without_peers(operator, wrong)
    else:
        operator.start(wrong)
    is_decided = await operator.happens(
        lambda: wrong.refusal or operator.has_caught_up(wrong), VERDICT_SECONDS
    )
    assert is_decided, f"stuck: {wrong} neither starts nor refuses to"
    if wrong.refusal:
        assert messages.offers_repair(wrong.refusal), f"no remedy: {wrong.refusal}"
    await operator.pause(0, 1, COMPARISON_SECONDS)
    if operator.has_caught_up(wrong) and operator.problem_of(wrong):
        _check_out_of_service(operator, wrong)
        assert wrong.has_alarm, "missed alarm: a restart has erased it"


async def _start_without_peers(operator, wrong):
    """They would outvote it again at once, which would hide that it has forgotten its verdict."""
    cut = frozenset({wrong.name})
    operator.site.network.cuts.add(cut)
    operator.start(wrong)
    await asyncio.sleep(1)
    if wrong.server:
        assert wrong.server._monitor.divergence, "missed alarm: a restart has erased the verdict"
    operator.site.network.heal([cut])


async def return_beside_wrong_node(operator, wrong):
    """A healthy node lags, and returns while the other healthy ones are being restarted."""
    absent = operator.rng.choice(operator.others(wrong, await operator.leader()))
    rest = operator.others(wrong, absent)
    await operator.end(absent)
    for _ in range(ORDERS_TO_TRIM):
        await operator.clients.order("basic")
    await take_backup(operator, wrong)
    await operator.end(*rest)
    operator.start(absent)
    await asyncio.sleep(COMPARISON_SECONDS)
    operator.start(*rest)
    await operator.check_replicas([absent])


async def join_beside_wrong_node(operator, wrong):
    await _lead_if_allowed(operator, wrong)
    await operator.check_replicas([await join(operator)])


async def back_up_beside_wrong_node(operator, wrong):
    await _lead_if_allowed(operator, wrong)
    if operator.chance(0.5):
        operator.backup = await take_backup(operator)
    else:
        await take_backup(operator, wrong)  # now it has the newest snapshot
        await operator.end(*operator.members)
        operator.backup = merge_directories(operator, operator.shuffled(operator.members))
        operator.start(*operator.members)


async def _lead_if_allowed(operator, wrong):
    if "stop_serving" not in operator.switches:
        await operator.make_leader(wrong)


@action("once sqlite peers !message_network", weight=4)
async def edit_database(operator):
    """Another program adds a row on one node, whose next insert therefore gets another rowid."""
    await operator.clients.order("basic")
    await operator.check_replicas()
    wrong = await operator.follower()
    await operator.end(wrong, way="stops")
    with closing(sqlite3.connect(current_in(wrong.path / STORAGE_DIR))) as plain, plain:
        plain.execute("insert into events(id, kind) values (?, 'foreign')", [FOREIGN_ID])
    await operator.clients.order("basic")
    async with operator.expecting_alarms():
        with operator.expecting("differs from the leader's"):
            operator.start(wrong)
            await operator.until(lambda: operator.has_caught_up(wrong), f"{wrong} has caught up")
            await asyncio.sleep(1)
            await _check_stopped_by_mismatch(operator, wrong)
            await operator.repair(wrong, operator.rng.choice(operator.others(wrong)))


async def _check_stopped_by_mismatch(operator, wrong):
    with closing(sqlite3.connect(current_in(wrong.path / STORAGE_DIR))) as plain:
        ((last_id,),) = plain.execute("select max(id) from events")
    if last_id < FOREIGN_ID:  # it has fetched a snapshot
        return
    assert last_id == FOREIGN_ID, "wrong replica: it goes on after a statement has differed"
    assert not wrong.is_ready, "wrong replica serves: a statement has differed"
    assert wrong.has_logged("paxos repair"), "no remedy: a statement has differed"
    absent = operator.rng.choice(operator.others(wrong))
    await operator.end(absent)
    await operator.clients.order("basic")  # which needs its vote
    operator.start(absent)
    await operator.check_replicas(operator.others(wrong))


@action("peers", weight=0.5)
async def repair_healthy_node(operator):
    node, source = operator.rng.sample(operator.members, 2)
    async with operator.disturbed([source]), operator.clients.ordering(2):
        await operator.repair(node, source)
