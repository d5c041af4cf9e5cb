"""The swarm test passes with the seeds from `PAXOS_SEED` on, which change with the source code."""

import os
from unittest.mock import patch

import pytest

from operations.swarm import run
from operations.swarm.faults import ORDERS_TO_TRIM
from operations.swarm.features import ACTIONS, Action, switches_of
from operations.swarm.libraries import CURRENT
from operations.swarm.run import run_seed
from operations.swarm.sqlite_syncs import CAN_OBSERVE
from variants import first_quick

pytestmark = pytest.mark.skipif(not CAN_OBSERVE, reason="this Python hides the symbols of SQLite")

FIRST_SEED = int(os.environ.get("PAXOS_SEED", "0"))


@pytest.mark.parametrize("seed", first_quick(range(FIRST_SEED, FIRST_SEED + 180), quick=5))
def test_a_random_mix_violates_nothing(seed):
    run_seed(seed)


def run_actions(features_of, *names):
    """Perform these actions in order, with a seed's features, a classic class, and several timings.

    A seed alone would choose other actions after each change of the protocol.
    """
    steps = [ACTIONS[name].perform for name in names]

    async def perform(operator):
        for step in steps:
            await step(operator)
            await operator.check_replicas()

    features = switches_of(features_of).difference(ACTIONS) - {"once"}
    with patch.dict(ACTIONS, directed=Action(perform, "", weight=1)):
        for seed in range(features_of, features_of + 3):
            assert run_seed(seed, features | {"directed"}, actions=1)["perform"] == 1


@pytest.mark.long
def test_a_timer_fires_once_even_if_a_crash_leaves_its_firing_only_in_the_database():
    run_actions(26560050, "crash_before_sync")


@pytest.mark.long
def test_states_are_equal_after_the_removal_of_a_leader():
    run_actions(27561312, "replace_member", "compare_equal_states")


@pytest.mark.long
def test_a_database_that_stays_large_after_a_delete_is_writable_once_its_hosts_have_inodes():
    assert {"search", "sqlite"} <= switches_of(21501339)
    run_actions(21501339, "fill_class")


@pytest.mark.long
def test_a_slow_scan_finds_a_difference():
    run_actions(28561882, "misconfigure_host")


@pytest.mark.parametrize("seed", range(2))
def test_a_retry_reports_the_timers_that_fail_again_on_a_slow_leader(seed):
    switches = frozenset({"once", "timers", "slow_code", "one_node", "fail_timer"})
    assert run_seed(seed, switches, actions=1)["fail_timer"] == 1


@pytest.mark.long
@pytest.mark.parametrize("storage", ["memory", "sqlite"])
def test_a_member_that_lags_fetches_a_snapshot_across_the_boundary(storage):
    async def cross_without_one(operator):
        late = await operator.follower()
        await operator.end(late)
        await operator.clients.work(ORDERS_TO_TRIM)
        await operator.clients.close()
        await operator.end(*operator.others(late))
        for node in operator.members:
            node.is_older = False
        operator.clients.library = CURRENT
        operator.start(*operator.others(late))
        await operator.check_replicas(operator.others(late))
        await operator.clients.connect(operator.settings())
        operator.start(late)
        await operator.until(lambda: late.has_logged("fetching a snapshot"), "it fetches")
        await operator.check_replicas()

    switches = frozenset({storage, "short_log", "old_data", "previous_release", "once"})
    with patch.object(run, "upgrade_library", cross_without_one):
        run_seed(0, switches, actions=1)
