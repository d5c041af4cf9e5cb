"""Calls that must fail by themselves. No node may exit, and no write may be lost."""

import asyncio

from operations.swarm.deploys import upgrade
from operations.swarm.faults import restart
from operations.swarm.features import action
from operations.swarm.operator import COMPARISON_SECONDS
from paxos import PaxosError
from paxos.objects.combined import MARK
from paxos.objects.machine import Objects
from paxos.state_machine import CommandError

YEAR = 365 * 86_400
LARGEST_ID = 2**63 - 1


async def _error_of(call):
    try:
        await call
    except (CommandError, PaxosError) as error:
        return error
    return None


@action("objects !v2_active")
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
            error = await _error_of(client.activate_version(2))
        operator.note(f"  activate: {error!r}")
        if error is not None and cause not in str(error):
            raise error
        return error is None

    return await operator.insist(command)


@action("sqlite objects !earlier_objects !v2", weight=2)
async def migrate_over_duplicate(operator):
    """Add a unique index, while a duplicate arrives at any moment. Then correct the script."""
    clients = operator.clients
    mark = clients.shop.mark.call(next(clients.numbers))

    async def add_duplicate():
        await operator.pause(0, 0.002, 0.005, 0.05)
        return await _error_of(clients.call(mark)) is None

    await clients.call(mark)
    await operator.deploy(operator.release | {"v2", "unique_marks"})
    async with operator.disturbed(operator.members):
        is_active, is_added = await asyncio.gather(_activate(operator, "UNIQUE"), add_duplicate())
    assert is_active != is_added, "wrong answer: exactly one of the index and the row must fail"
    await operator.check_replicas()
    if not is_active:
        await operator.deploy(operator.release - {"unique_marks"})
        await upgrade(operator)


@action("sqlite objects peers !earlier_objects !v2")
async def deploy_two_scripts(operator):
    odd = operator.rng.choice(operator.members)
    operator.release |= {"v2"}
    await operator.deploy(operator.release, operator.others(odd))
    await operator.deploy(operator.release | {"unique_marks"}, [odd])
    assert not await _activate(operator, "script"), "missed alarm: the members' scripts differ"
    await operator.deploy(operator.release, [odd])
    await upgrade(operator)


@action("sqlite idioms !v2", weight=2)
async def rebuild_parent_table(operator):
    await operator.clients.order("basic")
    await operator.deploy(operator.release | {"v2", "cascading_rebuild"})
    assert not await _activate(operator, "foreign_keys"), "missed alarm: child rows are deleted"
    await operator.deploy(operator.release - {"cascading_rebuild"})
    await upgrade(operator)


@action("sqlite objects !earlier_objects", weight=0.5)
async def use_largest_id(operator):
    clients = operator.clients
    error = await _error_of(clients.call(clients.shop.import_events.call([LARGEST_ID, None])))
    assert isinstance(error, CommandError), f"wrong answer: the largest ID gives {error!r}"


@action("timers !earlier_objects")
async def fail_timer(operator):
    """A timer hits a bug. After the cause is gone, the operator runs it again."""
    clients = operator.clients
    number = next(clients.numbers)
    # Each later replay of this timer reports it again.
    operator.site.expected_errors.append(rf"failed timer.*\b{number}\b")
    await clients.call(clients.shop.audit_soon.call(number))
    await operator.until(
        lambda: any(node.has_logged(rf"failed timer.*\b{number}\b") for node in operator.members),
        "a node logs the key",
    )
    await restart(operator)
    await clients.call(clients.shop.mark.call(number))
    async with operator.admin() as client:
        await client.command(MARK + Objects.retry_failed.call(None).payload)
    await operator.check_replicas()
    events = [(event.kind, event.number) for event in operator.members[0].state.events]
    assert events.count(("audited", number)) == 1, "wrong replica: a retried timer has not run once"


@action("timers peers")
async def set_clock_ahead(operator):
    """One host's clock jumps, while it leads or just before."""
    node = operator.rng.choice(operator.members)
    with operator.expecting("ahead of its peers' clocks"):
        node.clock_offset += YEAR
        await operator.pause(0, COMPARISON_SECONDS)
        await operator.make_leader(node)
        await operator.clients.order("basic")
        node.clock_offset -= YEAR
        await operator.check_replicas()
    ahead = node.state.events[-1].at - operator.site.unix_time()
    assert ahead < 60, "wrong replica: the log has recorded the time of a wrong clock"
