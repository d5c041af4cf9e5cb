"""Calls that must fail by themselves. No node may exit, and no write may be lost."""

import asyncio

from operations.swarm.clients import error_of
from operations.swarm.deploys import upgrade
from operations.swarm.faults import restart
from operations.swarm.features import action
from operations.swarm.operator import COMPARISON_SECONDS
from operations.swarm.timers import paxos_timers
from paxos.state_machine import CommandError

YEAR = 365 * 86_400
LARGEST_ID = 2**63 - 1

FAILING_MIGRATIONS = (
    ("failing_migration", "CHECK"),
    ("orphans", "would fail"),
)


@action("!once objects !v2_active")
async def set_before_activation(operator):
    """Use an attribute, a timer or an outbox of version 2 too early."""
    edits = ["early_effects"] if "sqlite" in operator.release else ["early_effects", "early_status"]
    # Each later replay of these orders reports them again.
    operator.site.expected_errors.append("dropped what a command did")
    await operator.deploy(operator.release | {"v2", operator.rng.choice(edits)})
    await operator.clients.order("basic")
    leader = await operator.leader()
    assert leader.has_logged("dropped what a command did"), "missed alarm: something was dropped"
    assert "invoices" not in leader.server.machine.objects.objects, "wrong replica: an early job"
    await upgrade(operator)


async def _activate(operator, cause):
    """Run `paxos activate`. Return False if it fails with this cause."""

    async def command():
        async with operator.admin() as client:
            error = await error_of(client.activate_version(2))
        operator.note(f"  activate: {error!r}")
        if error is not None and cause not in str(error):
            raise error
        return error is None

    return await operator.insist(command)


@action("sqlite !v2", weight=2)
async def migrate_over_duplicate(operator):
    """Add a unique index, while a duplicate arrives at any moment. Then correct the script."""
    clients = operator.clients
    mark = clients.shop.mark.call(next(clients.numbers))

    async def add_duplicate():
        await operator.pause(0, 0.002, 0.005, 0.05)
        return await error_of(clients.call(mark)) is None

    await clients.call(mark)
    await operator.deploy(operator.release | {"v2", "unique_marks"})
    async with operator.disturbed(operator.members):
        is_active, is_added = await asyncio.gather(_activate(operator, "UNIQUE"), add_duplicate())
    assert is_active != is_added, "wrong answer: exactly one of the index and the row must fail"
    await operator.check_replicas()
    if not is_active:
        await operator.deploy(operator.release - {"unique_marks"})
        await upgrade(operator)


@action("sqlite objects !v2", weight=3)
async def run_failing_migration(operator):
    """Its last statement fails, which undoes the others. The corrected script then succeeds."""
    edit, cause = operator.rng.choice(FAILING_MIGRATIONS)
    await operator.clients.order("basic")
    await operator.deploy(operator.release | {"v2", edit})
    assert not await _activate(operator, cause), f"missed refusal: {edit} is activated"
    await operator.clients.order()
    await operator.deploy(operator.release - {edit})
    await upgrade(operator)


@action("sqlite objects peers !v2")
async def deploy_two_scripts(operator):
    odd = operator.rng.choice(operator.members)
    operator.release |= {"v2"}
    await operator.deploy(operator.release, operator.others(odd))
    await operator.deploy(operator.release | {"unique_marks"}, [odd])
    assert not await _activate(operator, "script"), "missed alarm: the members' scripts differ"
    await operator.deploy(operator.release, [odd])
    await upgrade(operator)


@action("sqlite idioms !bare_rebuild !v2", weight=2)
async def rebuild_parent_table(operator):
    await operator.clients.order("basic")
    await operator.deploy(operator.release | {"v2", "cascading_rebuild"})
    assert not await _activate(operator, "foreign_keys"), "missed alarm: child rows are deleted"
    await operator.deploy(operator.release - {"cascading_rebuild"})
    await upgrade(operator)


@action("sqlite objects", weight=0.5)
async def use_largest_id(operator):
    clients = operator.clients
    error = await error_of(clients.call(clients.shop.import_events.call([LARGEST_ID, None])))
    assert isinstance(error, CommandError), f"wrong answer: the largest ID gives {error!r}"


@action("timers peers")
async def set_clock_ahead(operator):
    """One host's clock jumps, while it leads or just before."""
    node = operator.rng.choice(operator.members)
    node.clock_offset += YEAR
    await operator.pause(0, COMPARISON_SECONDS)
    await operator.make_leader(node)
    await operator.clients.order("basic")
    node.clock_offset -= YEAR
    await operator.check_replicas()
    _check_time(operator)
    # Until it has reported the correction, another wrong clock would form a majority with it.
    await asyncio.sleep(COMPARISON_SECONDS)


def _check_time(operator):
    ahead = operator.members[0].state.events[-1].at - operator.site.unix_time()
    assert abs(ahead) < 60, "wrong replica: the log has the time of a wrong clock"


@action("timers")
async def set_all_clocks_ahead(operator):
    """The log records a wrong time. The nodes say so, and `paxos timers --reset-clock` helps."""
    with operator.expecting(r"are on hold|now\(\) is frozen"):
        for node in operator.members:
            node.clock_offset += YEAR
        await asyncio.sleep(COMPARISON_SECONDS)  # until they have told each other
        await operator.clients.order("basic")
        for node in operator.members:
            node.clock_offset -= YEAR
            node.messages.clear()
        await operator.until_logged("paxos timers --reset-clock")
        if operator.chance(0.5):
            await restart(operator)
        await operator.insist(lambda: paxos_timers(operator, reset_clock=True))
        operator.clients.ledger.clock_resets += 1
        await operator.clients.order("basic")
        await operator.check_replicas()
    _check_time(operator)


@action("!v2", weight=0.5)
async def forget_to_activate(operator):
    await operator.deploy(operator.release | {"v2"})
    await operator.until_logged("run `paxos activate 2`")
