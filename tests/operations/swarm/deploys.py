"""Deploys that the manual allows. No node may refuse them."""

from operations.swarm.backups import back_up_running_node, take_snapshots
from operations.swarm.faults import replace_member, restart, some_members
from operations.swarm.features import action
from operations.swarm.site import Acknowledgment, machine_of
from paxos.cli._host.divergence import _acknowledge
from paxos.runtime._try_deploy.trial import try_deploy


def try_release(operator, release):
    """Run `paxos try-deploy`."""
    node = operator.rng.choice(operator.members)
    trial = try_deploy(node.path, machine_of(release))
    operator.note(f"  try on {node}: {trial}")
    operator.performed["tried deploys"] += 1
    return trial


async def deploy_safely(operator, release):
    if "tries_deploys" in operator.switches:
        trial = try_release(operator, release)
        assert not trial.problems, f"needless refusal: {trial.problems}"
        operator.performed["doubted safe deploys" if trial.doubts else "approved deploys"] += 1
    await operator.deploy(release)


@action()
async def deploy_equivalent_code(operator):
    edit = operator.rng.choice(["commented", "refactored"])
    await deploy_safely(operator, operator.release ^ {edit})


@action("!once")
async def reword_result(operator):
    """Even a harmless difference needs the setting, until it is acknowledged."""
    await operator.clients.order("rejected")
    await operator.check_replicas()
    await operator.end(*operator.members, way="stops")
    operator.release ^= {"reworded"}
    for node in operator.members:
        node.release = operator.release
    async with operator.expecting_alarms():
        operator.start(*operator.members, accept_changed_replay=True)
        await acknowledge(operator)
    await take_snapshots(operator)  # or a power cut could undo the corrected record
    await operator.end(*operator.members, way="stops")
    operator.start(*operator.members)


async def acknowledge(operator):
    await operator.insist(lambda: _acknowledge(operator.settings(), 10))
    site = operator.site
    site.acknowledgment = Acknowledgment(max(site.logs.slots(operator.cluster_name)))


@action(weight=2)
async def compare_equal_states(operator):
    """Run `paxos status --compare` during writes, and in some seeds while a node restarts."""
    await operator.leader()  # the last action may have removed it
    async with operator.disturbed(operator.members), operator.clients.ordering():
        error = await operator.compare()
    if error and "faults_in_procedures" in operator.switches:
        await operator.check_replicas()
        error = await operator.compare()
    assert not error, f"false alarm: {error}"


@action("!v2")
async def roll_back_upgrade(operator):
    nodes = some_members(operator)
    await operator.deploy(operator.release | {"v2"}, nodes)
    await operator.deploy(operator.release, nodes)


@action("!v2_active")
async def upgrade(operator):
    """Deploy version 2, with its migration and its new price, and activate it."""
    if "v2" not in operator.release:
        await deploy_safely(operator, operator.release | {"v2"})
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
    await take_snapshots(operator)
    await operator.deploy(operator.release | {"old_branch_deleted"})
    await operator.one_of([replace_member, replace_member, restart, back_up_running_node])
