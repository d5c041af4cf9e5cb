"""Deploys that the manual allows. No node may refuse them."""

from operations.swarm.backups import back_up_running_node, take_backup
from operations.swarm.faults import replace_member, restart, some_members
from operations.swarm.features import action
from paxos.cli._divergence import _acknowledge


@action()
async def deploy_equivalent_code(operator):
    edit = operator.rng.choice(["commented", "refactored"])
    await operator.deploy(operator.release ^ {edit})


@action("!stop_serving")
async def reword_result(operator):
    await operator.clients.order("rejected")
    async with operator.expecting_alarms():
        await operator.deploy(operator.release ^ {"reworded"})
        await acknowledge(operator)


async def acknowledge(operator):
    await operator.insist(lambda: _acknowledge(operator.settings(), 10))


@action("!v2")
async def roll_back_upgrade(operator):
    nodes = some_members(operator)
    await operator.deploy(operator.release | {"v2"}, nodes)
    await operator.deploy(operator.release, nodes)


@action("!v2_active")
async def upgrade(operator):
    """Deploy version 2, with its migration and its new price, and activate it."""
    if "v2" not in operator.release:
        await operator.deploy(operator.release | {"v2"})
    async with (
        operator.disturbed(operator.members),
        operator.clients.ordering(2),
        operator.admin() as client,
    ):
        await operator.insist(lambda: client.activate_version(2))
    await operator.check_replicas()
    assert "v2_active" in operator.situation, "wrong replica: version 2 is not active"


@action("peers !old_branch_deleted", weight=1.5)
async def delete_old_branch(operator):
    """Delete the code for version 1, once no member would replay it."""
    if "v2_active" not in operator.situation:
        await upgrade(operator)
    for node in operator.members:
        await take_backup(operator, node)
    await operator.deploy(operator.release | {"old_branch_deleted"})
    await operator.one_of([replace_member, replace_member, restart, back_up_running_node])
