"""Which edits a restart must refuse. Each runs on a copy of a directory, and needs no cluster.

| The edit changes a replayed order's | It must be refused                                |
|-------------------------------------|---------------------------------------------------|
| decoding, result, job  or timer     | after a clean stop or a kill                      |
| state only                          | after a clean stop, or if a sample has covered it |
| nothing                             | never                                             |
"""

import asyncio
from contextlib import closing
from contextvars import copy_context

from operations.swarm.app import ENVIRONMENT, Environment, holds
from operations.swarm.bad_deploys import EDITS
from operations.swarm.clients import DISTANT
from operations.swarm.operator import RECORD_SECONDS
from operations.swarm.site import ALARM, machine_of
from paxos._engine.divergence import sampler
from paxos._engine.divergence.replay import ChangedReplayError, LostCommandError
from paxos.runtime._recovery.recover import recover
from paxos.state_machine._calls.combined import OWN


async def replay_with_edits(operator):
    """Stop a member permanently. Call this after a basic order and a pause."""
    orders = operator.clients.orders
    node = operator.rng.choice(operator.members)
    possible = [edit for edit in EDITS if holds(edit.needs, operator.situation)]
    quiet = operator.rng.choice([edit for edit in possible if edit.is_only_in_state])
    loud = operator.rng.choice([edit for edit in possible if not edit.is_only_in_state])
    before_pause = max(orders)
    is_sampled = _has_current_sample(node)
    await operator.clients.order(loud.plan, delays=[DISTANT])
    last = max(orders)
    await operator.until(lambda: operator.has_caught_up(node), f"{node} has caught up")
    await asyncio.sleep(RECORD_SECONDS)
    replica = node.server.replica
    way = "kills" if operator.chance(0.9 if is_sampled else 0.5) else "stops"
    await operator.end(node, way=way)

    revealing_orders = {loud: last}
    if is_sampled or way == "stops":
        revealing_orders[quiet] = before_pause
    for edit, number in revealing_orders.items():
        refusal, replayed = _replay(operator, node, edit.tags, replica.applied_below)
        if number in replayed:
            assert refusal, f"rewritten: {node} {way}, and then accepts {edit.tags}"
            operator.performed[f"refused {edit.tags} after {way}"] += 1
        elif not any(edit.changes(orders[each]) for each in replayed):
            assert not refusal, f"needless refusal: {refusal}"
    if last in replayed and loud.plan == "basic" and operator.chance(0.3):
        refusal, _ = _replay(operator, node, "retyped_order", replica.applied_below)
        # An earlier order that had failed now fails in another way, which is refused first.
        has_only_successes = all(orders[each].plan == "basic" for each in replayed)
        reason = "cannot decode the command place" if has_only_successes else "data directory"
        assert reason in refusal, f"rewritten: a lost order: {refusal}"
        operator.performed["refused lost orders"] += 1


def _has_current_sample(node):
    monitor = node.server._monitor
    is_large = monitor._observer.sampler.is_larger(OWN, sampler.SMALL_BYTES)
    return not is_large and monitor._sampled_below == node.server.replica.applied_below


def _replay(operator, node, tags, below):
    """Return why a start with an edit would be refused, or "", and the orders that it has run."""
    machine = machine_of(operator.release.union(tags.split()))
    environment = Environment()
    process = copy_context()
    process.run(ENVIRONMENT.set, environment)
    with operator.expecting(ALARM):
        refusal = process.run(_why_refused, operator.site, node, machine, below)
    operator.note(f"  replay {sorted(environment.orders_run)} with {tags}: {refusal}")
    return refusal, environment.orders_run


def _why_refused(site, node, machine, below):
    path = site.copy_of(node.path)
    try:
        with closing(recover(path, node.settings, machine, node.sessions)) as recovered:
            # A running node would learn from its peers that these are chosen.
            for slot in range(recovered.replica.applied_below, below):
                recovered.replica.apply(slot, site.logs.entries[node.settings.name, slot])
    except (ChangedReplayError, LostCommandError) as error:
        return str(error)
    return ""
