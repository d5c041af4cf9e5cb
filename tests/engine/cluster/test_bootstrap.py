"""The bootstrap protocol. `tests/verify/test_bootstrap.py` explores every order of events."""

from __future__ import annotations

import pytest

from paxos._engine.cluster.bootstrap import Bootstrapper, BootstrapRecord, Voter, members_to_join
from paxos.errors import MisuseError
from paxos.immutable import replace
from paxos.log.entries import Configuration, Member

ABC = ("A", "B", "C")
FILE = Configuration(tuple(Member(name, "", f"{name.lower()}:7000") for name in ABC))
A, B, C = (BootstrapRecord(name, f"disk-{name}", ABC) for name in ABC)


def having_heard(record: BootstrapRecord, *answers: BootstrapRecord | Voter) -> Bootstrapper:
    """A initial member that has heard these answers, and has saved all that follows from them."""
    bootstrapper = Bootstrapper(record, FILE)
    for answer in answers:
        bootstrapper.receive(answer)
        while bootstrapper.to_save is not None:
            bootstrapper.saved()
    return bootstrapper


LISTED = having_heard(A, B, C).record
"""The card of A once it has listed and joined all disks."""

B_JOINED, C_JOINED = (having_heard(record, LISTED).record for record in (B, C))


def test_the_first_member_proposes_a_plan_with_all_disks() -> None:
    plan = LISTED.plan
    assert plan is not None
    disks = [(each.node_id, each.incarnation) for each in plan.configuration.members]
    assert disks == [("A", "disk-A"), ("B", "disk-B"), ("C", "disk-C")]


def test_no_plan_is_proposed_before_all_initial_members_reply() -> None:
    assert having_heard(A, B).record.plan is None


def test_other_members_join_the_plan_that_lists_their_disk() -> None:
    assert B_JOINED.plan == LISTED.plan


def test_a_node_does_not_vote_while_only_it_has_joined() -> None:
    assert not having_heard(LISTED, B, C).may_vote


def test_a_node_votes_once_all_members_have_joined() -> None:
    assert having_heard(LISTED, B_JOINED, C_JOINED).may_vote


def test_a_joined_node_votes_once_another_member_does() -> None:
    runs = Voter("A", (("A", "disk-A"), ("B", "disk-B"), ("C", "disk-C")))
    assert having_heard(B_JOINED, runs).may_vote


def test_an_unsaved_record_is_not_published() -> None:
    bootstrapper = Bootstrapper(B, FILE)
    bootstrapper.receive(LISTED)
    assert bootstrapper.to_save == B_JOINED
    assert bootstrapper.record == B


def test_a_single_initial_member_bootstraps_alone() -> None:
    alone = Bootstrapper(A, Configuration((Member("A", ""),)))
    alone.saved()
    assert alone.may_vote


def test_a_single_initial_member_reports_no_missing_peers() -> None:
    record = BootstrapRecord("A", "disk-A", ("A",))
    file = Configuration((Member("A", ""),))
    assert Bootstrapper(record, file).not_ready_reason == "A is bootstrapping a single-node cluster"


def test_a_wiped_node_does_not_bootstrap_again_with_a_joined_node() -> None:
    new = replace(A, disk="new")
    assert having_heard(new, replace(B, disk="new"), C_JOINED).record.plan is None


def test_one_replaced_disk_makes_the_others_switch_to_a_new_plan() -> None:
    new = replace(C, disk="new")
    a = having_heard(LISTED, B_JOINED, new)
    b = having_heard(B_JOINED, a.record, new)
    a = having_heard(a.record, new, b.record)
    joined = a.record.joined
    assert joined is not None
    assert joined.disk_of("C") == new.incarnation(joined.round)


def test_a_node_keeps_its_plan_if_the_lost_disks_may_have_decided_something() -> None:
    assert having_heard(LISTED, replace(B, disk="new"), replace(C, disk="new")).record == LISTED


def test_a_plan_that_omits_a_member_of_the_local_file_is_not_joined() -> None:
    file = Configuration((*FILE.members, Member("D", "")))
    bootstrapper = Bootstrapper(B, file)
    bootstrapper.receive(LISTED)
    assert bootstrapper.to_save is None


def test_no_plan_is_proposed_while_the_cluster_files_differ() -> None:
    assert having_heard(A, replace(B, initial_members=("B", "C")), C).record.plan is None


def test_the_log_starts_at_the_highest_proposed_slot() -> None:
    plan = having_heard(
        replace(A, first_slot=5), replace(B, first_slot=9), replace(C, first_slot=7)
    ).record.plan
    assert plan is not None
    assert plan.first_slot == 9


def test_members_with_different_backups_refuse_each_other() -> None:
    with pytest.raises(MisuseError, match="A starts from backup 1234, B starts from no backup"):
        having_heard(replace(A, state="1234"), B)


def test_a_disk_that_the_log_does_not_know_is_refused() -> None:
    runs = Voter("A", (("A", "disk-A"), ("B", "disk-B"), ("C", "disk-C")))
    with pytest.raises(MisuseError, match=r"B was already bootstrapped .* by A"):
        having_heard(replace(B, disk="new"), runs)


def test_a_late_node_learns_that_the_cluster_was_bootstrapped_without_it() -> None:
    with pytest.raises(MisuseError, match=r"bootstrapped without B.*`paxos members --add B"):
        having_heard(B, Voter("A", (("A", "disk-A"), ("C", "disk-C"))))


def test_a_peer_created_by_paxos_init_requires_the_same_of_this_node() -> None:
    with pytest.raises(MisuseError, match="with `create_store`"):
        having_heard(B, Voter("A", (("A", "a"), ("B", ""), ("C", ""))))


def test_a_node_that_abandoned_a_completed_plan_names_the_remedy() -> None:
    given_up = replace(B_JOINED, round=1)
    runs = Voter("C", (("A", "disk-A"), ("B", "disk-B"), ("C", "disk-C")))
    with pytest.raises(MisuseError, match="B abandoned the bootstrap that C completed"):
        having_heard(given_up, runs)


def test_a_plan_is_not_abandoned_while_a_silent_member_may_be_voting() -> None:
    bootstrapper = Bootstrapper(LISTED, FILE)
    bootstrapper.receive(C_JOINED)
    bootstrapper.missed("C")
    bootstrapper.receive(replace(B, disk="new"))
    assert bootstrapper.to_save is None


def test_a_disk_gets_another_incarnation_in_each_round() -> None:
    assert len({A.incarnation(in_round) for in_round in range(3)}) == 3


def test_a_plan_of_a_later_round_is_completed_like_the_first() -> None:
    a = having_heard(replace(A, round=1), B, C).record
    b = having_heard(B, a).record
    assert b.joined is not None
    assert (b.round, b.joined) == (1, a.joined)
    members = tuple((each.node_id, each.incarnation) for each in b.joined.configuration.members)
    assert having_heard(b, Voter("A", members)).may_vote


def test_a_node_without_a_plan_moves_to_the_newest_round() -> None:
    assert having_heard(B, replace(C, round=2)).record == replace(B, round=2)


def test_a_joined_node_asks_the_members_of_its_plan_and_not_those_of_its_file() -> None:
    file = Configuration(FILE.members[:2])
    assert [each.node_id for each in Bootstrapper(B_JOINED, file).others] == ["A", "C"]


@pytest.mark.parametrize("sizes", [(1, 3), (3, 1)])
def test_a_plan_is_void_once_the_quorum_of_either_phase_is_impossible(
    sizes: tuple[int, int],
) -> None:
    file = Configuration(FILE.members, *sizes)
    node = Bootstrapper(A, file)
    node.receive(B)
    node.receive(C)
    node.saved()
    joined = node.record
    node.receive(replace(B, disk="new"))
    node.receive(replace(C, disk="new"))
    assert node.to_save == replace(joined, round=1)


@pytest.mark.parametrize(
    ("record", "answers", "reason"),
    [
        (A, [], "A is waiting for B and C: bootstrap needs all initial members"),
        (A, [B], "A is waiting for C: "),
        (B, [A, C], "B is waiting for A and C: "),
        (LISTED, [B_JOINED, C], "A is waiting for C: "),
        (LISTED, [replace(B_JOINED, initial_members=("B",))], "A is waiting for C: "),
        (
            A,
            [replace(B, initial_members=("B", "C"))],
            (
                "A is waiting: its cluster.toml lists the initial members A and B and C, but that "
                "of B lists B and C."
            ),
        ),
        (
            replace(A, disk="new"),
            [B_JOINED],
            "A is waiting: B bootstrapped with another data directory of A, ",
        ),
        (
            LISTED,
            [replace(B, disk="new"), replace(C, disk="new")],
            "A is waiting: A bootstrapped with another data directory of B and C, ",
        ),
    ],
)
def test_a_waiting_node_says_what_it_waits_for(
    record: BootstrapRecord, answers: list[BootstrapRecord], reason: str
) -> None:
    assert having_heard(record, *answers).not_ready_reason.startswith(reason)


@pytest.mark.parametrize("names", ["A", "AB", "ABD", "ABCD"])
def test_a_restored_disk_refuses_any_other_members(names):
    file = Configuration.of(Member(name, "") for name in names)
    with pytest.raises(MisuseError, match="A was restored for the members A and B and C"):
        Bootstrapper(replace(A, state="backup"), file)


def test_a_peer_that_has_missed_a_removal_does_not_keep_the_name_from_being_reused():
    behind = Voter("A", (("A", "a"), ("B", "b"), ("C", "old")), chosen_below=5)
    current = Voter("B", (("A", "a"), ("B", "b")), (("A", "a:1"), ("B", "b:1")), chosen_below=9)
    assert members_to_join("C", [behind, current]) == {"A": "a:1", "B": "b:1"}


@pytest.mark.parametrize("members", [(("B", ""),), (("C", ""),)])
def test_a_peer_that_still_waits_to_join_says_nothing_about_the_cluster(members) -> None:
    bootstrapper = having_heard(B, Voter("A", members, is_joiner=True))
    assert not bootstrapper.may_vote
    assert "stop A, move each data directory aside" in bootstrapper.not_ready_reason


def test_a_peer_that_has_joined_does_not_recommend_paxos_init() -> None:
    joined = Voter("A", (("A", "a-joined"), ("B", "")), chosen_below=70, is_joiner=True)
    with pytest.raises(MisuseError, match="replace the node") as refusal:
        having_heard(B, joined)
    assert "paxos init" not in str(refusal.value)


@pytest.mark.parametrize("initialized", ["", "A", "C"])
def test_a_plan_needs_one_initialized_disk(initialized: str) -> None:
    own, *others = (replace(it, is_initialized=it.node_id == initialized) for it in (A, B, C))
    bootstrapper = Bootstrapper(own, FILE, needs_init=True)
    for other in others:
        bootstrapper.receive(other)
    assert (bootstrapper.to_save is not None) == bool(initialized)
