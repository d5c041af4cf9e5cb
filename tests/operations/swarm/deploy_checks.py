"""Changes of a class that `try-deploy`, a start or an activation must catch."""

import re
from typing import NamedTuple

from operations.swarm.app import holds
from operations.swarm.backups import take_snapshots
from operations.swarm.clients import DISTANT, error_of
from operations.swarm.deploys import try_release, upgrade
from operations.swarm.features import action
from operations.swarm.operator import COMPARISON_SECONDS
from paxos import PaxosError
from paxos.objects._machine.machine import Objects
from paxos.state_machine._types.versions import version_of


class Change(NamedTuple):
    tags: str
    needs: str
    reason: str
    """A pattern for what `try-deploy` must say."""


CHANGES = (
    Change("removed_reminder", "timers", "cannot decode the command remind|running place"),
    Change("edited_migration", "sqlite", "was edited after it ran"),
    Change("failing_migration v2", "sqlite !v2", "migration 2"),
)


def _objections(operator, change):
    try:
        return try_release(operator, operator.release.union(change.tags.split())).problems
    except PaxosError as error:  # the class refuses the snapshot
        return [str(error)]


@action("tries_deploys", weight=3)
async def try_unsafe_changes(operator):
    for _ in range(2):  # the second order makes each node record that the first is chosen
        await operator.clients.order("basic", delays=[DISTANT])
    await operator.check_replicas()
    await operator.pause(1, COMPARISON_SECONDS)
    for change in CHANGES:
        if holds(change.needs, operator.situation):
            objections = _objections(operator, change)
            is_caught = any(re.search(change.reason, objection) for objection in objections)
            assert is_caught, f"missed alarm: for {change.tags}, try-deploy says {objections}"


async def check_refused_start(operator, release, reason):
    node = operator.rng.choice(operator.members)
    await operator.check_replicas()
    if operator.chance(0.3):
        await take_snapshots(operator)
    await operator.end(node, way="stops")
    node.release = release
    node.may_refuse = True
    with operator.expecting(reason):
        operator.start(node)
        await operator.until(lambda: node.refusal, f"{node} refuses to start")
    assert reason in node.refusal, f"no remedy: {node.refusal}"
    node.release = operator.release
    node.may_refuse = False
    operator.start(node)


@action("!early_effects !early_status !unique_marks")
async def roll_back_after_activation(operator):
    if "v2_active" not in operator.situation:
        await upgrade(operator)
    await check_refused_start(operator, operator.release - {"v2"}, "code")


@action("peers !v2", weight=1.5)
async def activate_too_early(operator):
    """One member was never upgraded, or was rolled back. It may also be down."""
    last = operator.rng.choice(operator.members)
    upgraded = operator.rng.choice([operator.members, operator.others(last)])
    await operator.deploy(operator.release | {"v2"}, upgraded)
    if last in upgraded:
        await operator.deploy(operator.release, [last])
    await operator.clients.order()
    await _check_not_activated(operator, 2)
    if operator.chance(0.5):
        await operator.end(last)
        await operator.clients.order()
        await _check_not_activated(operator, 2)
    operator.release |= {"v2"}
    await operator.deploy(operator.release, [last])


async def activate_unknown_versions(operator):
    """Either part of a version may be too new, while the other is old."""
    too_new = 3 if "v2" in operator.release else 2
    versions = [too_new, version_of(1, too_new), version_of(Objects.version + 1, 1)]
    await _check_not_activated(operator, *versions)


async def _check_not_activated(operator, *versions):
    async with operator.admin() as client:
        for version in versions:
            error = await error_of(client.activate_version(version))
            assert error is not None, "missed refusal: a member lacks the active version"
