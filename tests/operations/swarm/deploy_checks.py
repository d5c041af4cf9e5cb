"""Changes of a class that `try-deploy`, a start or an activation must catch."""

import re
from typing import NamedTuple

from operations.swarm.app import holds
from operations.swarm.backups import take_backup, take_snapshots
from operations.swarm.clients import DISTANT, error_of
from operations.swarm.deploys import try_release, upgrade
from operations.swarm.features import action
from operations.swarm.operator import COMPARISON_SECONDS
from operations.swarm.site import machine_of
from paxos import PaxosError
from paxos.objects._machine.machine import Objects
from paxos.runtime._try_deploy.trial import try_deploy
from paxos.state_machine._typed.versions import version_of


class Change(NamedTuple):
    tags: str
    needs: str
    reason: str
    """A pattern for what `try-deploy` must say."""

    is_certain: bool = True
    """If false, a doubt is enough."""


INTERFACE_CHANGES = (
    Change("unversioned_command", "!unversioned_command", "diverge on calls of .*mark_twice"),
    Change("unversioned_parameter", "", "diverge on calls of .*wrap"),
    Change("removed_parameter", "", "diverge on calls of .*paint"),
    Change("retyped_parameter", "", "diverge on calls of .*weigh"),
    Change("unversioned_attribute", "!sqlite", "do not have visits"),
    Change("unversioned_outbox", "jobs", "do not have letters"),
    Change("renumbered_enum", "", "would be misread"),
    Change("edited_unused", "", "unused.* no successful call was compared", is_certain=False),
    Change("removed_obsolete", "", "obsolete was removed", is_certain=False),
)
"""Each has an objection of its own, so one trial checks any number of them."""

CHANGES = (
    Change("removed_reminder", "timers", ""),
    Change("other_reminder", "timers", "", is_certain=False),
    Change("other_delay", "timers", "", is_certain=False),
    Change("other_constant", "", "", is_certain=False),
    Change("other_helper", "", "", is_certain=False),
    Change("edited_migration", "sqlite", "was edited after it ran"),
    Change("failing_migration v2", "sqlite !v2", "migration 2"),
    Change("broken_by_activation v2", "!v2 !short_log", "once version 2 is", is_certain=False),
)

REHEARSED = (
    Change("other_result", "", "", is_certain=False),
    Change("other_price", "", "", is_certain=False),
)
"""One changes only the result of a basic order, and the other only the state."""


def _objections(operator, node, change, old):
    new = machine_of(operator.release.union(change.tags.split()))
    try:
        trial = try_deploy(node.path, new, old)
    except PaxosError as error:  # the class refuses the snapshot
        return [str(error)]
    operator.note(f"  try {change.tags}, with the old class: {bool(old)}: {trial}")
    return trial.problems if change.is_certain else trial.problems + trial.doubts


@action("tries_deploys", weight=11)
async def try_unsafe_changes(operator):
    for _ in range(2):  # the second order makes each node record that the first is chosen
        await operator.clients.order("basic", delays=[DISTANT])
    await operator.check_replicas()
    await operator.pause(1, COMPARISON_SECONDS)
    node = operator.rng.choice(operator.members)
    old = machine_of(operator.release)
    possible = [change for change in CHANGES if holds(change.needs, operator.situation)]
    for change in operator.rng.sample(possible, 2):
        _check_caught(operator, node, change, operator.rng.choice([None, old]))
    await take_backup(operator, node)  # after its snapshot, only a rehearsal runs the orders
    _check_caught(operator, node, operator.rng.choice(REHEARSED), old)


def _check_caught(operator, node, change, old):
    objections = _objections(operator, node, change, old)
    assert _has_reason(change, objections), (
        f"missed alarm: for {change.tags}, try-deploy says {objections}"
    )


def _has_reason(change, objections):
    return any(re.search(change.reason, objection) for objection in objections)


async def try_interface_changes(operator):
    """Try a random subset of the changes. `try-deploy` must object to exactly those."""
    possible = [change for change in INTERFACE_CHANGES if holds(change.needs, operator.situation)]
    made = {change.tags for change in possible if operator.chance(0.6)}
    operator.note(f"  with {sorted(made)}")
    trial = try_release(operator, operator.release | made)
    for change in possible:
        objections = trial.problems if change.is_certain else trial.doubts
        report = f"for {change.tags}, try-deploy says {objections}"
        if change.tags in made:
            assert _has_reason(change, objections), f"missed alarm: {report}"
        elif change.is_certain:
            assert not _has_reason(change, objections), f"needless refusal: {report}"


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


@action("sqlite", weight=1.5)
async def edit_migration(operator):
    await check_refused_start(operator, operator.release | {"edited_migration"}, "was edited")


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
