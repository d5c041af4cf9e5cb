"""No deploy undoes an acknowledged call: see `deploys/__init__.py`."""

import os
from random import Random

import pytest

from operations.deploys.plans import Space, plan_named
from operations.deploys.run import run_plan

SEED = int(os.environ.get("PAXOS_SEED", "0"))

SHARE = 60

KNOWN_TRAPS = (
    # Only the node with a snapshot accepts a fix, and answers a call. Then all nodes go back.
    "fixes-memory-together-snapshotA-stop-calm-backtogether-early-deploy1wait",
    # Both followers share an edit, and the leader answers a call before the deploy reaches it.
    "rejects-memory-BCA-same-stop-hasty-nothing-deploy2done-no",
    "crashes-sqlite-BCA-same-stop-calm-back-deploy2done-no",
    # The same, but only the state differs, and nobody compares it until all nodes have gone back.
    "reprices-sqlite-BCA-snapshotA-stop-hasty-backtogether-deploy1done-deploy2done",
    # Calls that fail with both releases are in flight at a clean stop.
    "harmless-sqlite-together-same-stop-busy-nothing-ready-deploy1done",
    # The same at a kill. A new leader has answered that call, or a member still has the old code.
    "harmless-sqlite-ABC-lagB-kill-hasty-backtogether-early-deploy3done",
    "harmless-sqlite-ABC-lagB-kill-busy-nothing-ready-deploy1done",
    # A command reads the date, and the former leader restarts a day later.
    "reprices-memory-A-same-stop-calm-nothing-ready-no-small-idle-date-nothing-careful",
    # A price is edited in a database that is too large for samples.
    "reprices-sqlite-ABC-same-stop-calm-nothing-deploy1done-no-real-idle-edit-nothing-careful",
    # In each correct deploy, the leader comes last, and needs a snapshot.
    "harmless-memory-BCA-same-stop-hasty-nothing-ready-no-small-heavy-edit-deploys-careful",
    # The node that has answered a call forgets that, so the only source lacks the call.
    "reprices-sqlite-ABC-lagC-kill-calm-nothing-deploy2done-deploy3wait-small-heavy-file-unresolved-careful",
    # A follower is one entry behind a killed leader, and is the only node with a first run.
    "reprices-sqlite-AB-lagB-kill-hasty-nothing-early-ready-large-heavy-file-nothing-heedless",
    # A node was down, and recovers a call from a vote, which no running node has applied.
    "crashes-sqlite-together-lagC-kill-busy-back-ready-after3done-small-heavy-edit-resolved-careful",
    # A call is answered while each node's replay differs, so no checksum covers it. All go back.
    "reprices-memory-BCA-lagC-kill-calm-back-early-deploy3done-small-idle-file-deploys-heedless",
    # Status must not name the node that was down as a source: it has a call with another price.
    "reprices-memory-BCA-lagC-kill-calm-next-ready-deploy3done-small-idle-file-deploys-heedless",
    # A node restarts twice on the next day. Its last deploy was correct, so it must not go back.
    "reprices-memory-together-snapshotB-stop-hasty-back-ready-after3done-small-idle-date-deploys-heedless",
    # The former leader rebuilds its database with the edit, and then has nothing more to replay.
    "reprices-sqlite-BAC-same-stop-hasty-backtogether-deploy1wait-after1wait-small-idle-lost-nothing-heedless-twice",
)


@pytest.mark.parametrize("name", KNOWN_TRAPS)
def test_a_known_trap_violates_nothing(name):
    run_plan(plan_named(name))


def test_a_killed_leader_does_not_confirm_the_loss_of_its_own_answer():
    """It replays the call after a file has changed, so only one follower still has the result."""
    name = (
        "fixes-memory-together-same-kill-hasty-back-after1done-after3wait-"
        "small-idle-file-nothing-heedless"
    )
    run_plan(plan_named(name), seed=24_000_000)


def test_a_lost_database_is_not_repaired_from_the_wrong_side_without_a_warning():
    """The repaired node gives its source a quorum, so the last intact node then follows it."""
    name = (
        "fixes-sqlite-together-snapshotA-kill-calm-back-deploy1wait-after2wait-"
        "large-heavy-lost-unresolved-careful"
    )
    run_plan(plan_named(name), seed=23_000_000)


def test_a_node_keeps_its_database_if_the_former_leader_has_rebuilt_its_own_with_an_edit():
    """The rebuilt database joins the wrong side, which becomes a quorum."""
    name = (
        "reprices-sqlite-BAC-same-stop-hasty-backtogether-deploy1wait-after1wait-"
        "real-idle-lost-nothing-heedless"
    )
    run_plan(plan_named(name), seed=26_000_000)


def test_a_call_survives_if_the_operator_arrives_while_two_nodes_are_on_probation():
    """Status names no source yet: the third node lacks a call that one of the two answered."""
    name = (
        "fixes-sqlite-AB-same-kill-busy-backtogether-deploy2done-no-"
        "small-idle-edit-unresolved-heedless-twice"
    )
    history = run_plan(plan_named(name), seed=254_932_918)
    assert not [step for step in history if "give up sale" in step]


def test_a_source_may_lack_a_price_that_was_lost_when_all_nodes_were_killed():
    """All nodes replay the last calls with a changed file. They differ only after a rollback."""
    name = (
        "reprices-memory-together-snapshotC-kill-busy-back-ready-after1done-"
        "small-idle-file-deploys-careful-twice"
    )
    run_plan(plan_named(name), seed=28_000_000)


@pytest.mark.long
def test_a_leader_keeps_its_last_answers_although_its_peers_have_rolled_back():
    name = (
        "reprices-memory-BCA-snapshotC-stop-hasty-back-deploy2done-after1done-"
        "real-heavy-edit-resolved-heedless"
    )
    run_plan(plan_named(name), seed=23_000_000)


@pytest.mark.long
@pytest.mark.parametrize("plan", Space().share(SHARE, Random(SEED)), ids=str)
def test_a_random_deploy_violates_nothing(plan):
    run_plan(plan, SEED)
