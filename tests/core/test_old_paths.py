"""Modules and names that moved are still found where programs of earlier releases look."""

import subprocess
import sys
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name
from types import SimpleNamespace

import pytest
from msgspec.structs import asdict, replace

from paxos import Heartbeat, Heartbeats, Identity, MisuseError, Node, ProposalID, Quorums, Timing
from paxos._legacy.exports import EXPORTS
from paxos._legacy.paths import MOVED
from paxos.engine.last_reports import ASK_FOR_REPORT
from paxos.engine.rollback_detection import PeerDisks, is_report
from paxos.engine.rpc import Piece
from paxos.log import (
    Change,
    Commands,
    Configuration,
    Configurations,
    Lease,
    Limits,
    LogState,
    Member,
)
from paxos.log.log import Log
from paxos.proof.verify import HistoryError
from paxos.state_machine.replica import Replica, fired_timers, observer_of, set_observer
from support.ledger import Ledger

LEADING = Heartbeats.begin("A", Quorums.majority("A"), Timing(), now=0.0).challenge(1.0).heartbeats
LEADER = replace(LEADING, ballot=ProposalID(1, "A")).lead(2.0).heartbeats.leader


@pytest.mark.parametrize("old", MOVED)
def test_an_old_import_path_gives_the_same_module_as_the_new_one(old):
    assert import_module(old) is import_module(MOVED[old])


@pytest.mark.parametrize("module", EXPORTS)
def test_the_old_names_of_a_module_mean_the_current_objects(module):
    for old, target in EXPORTS[module].items():
        current = resolve_name(target if ":" in target else f"{module}:{target}")
        assert getattr(import_module(module), old) is current


@pytest.mark.parametrize("module", ["paxos.runtime", "paxos.objects._leases.locks"])
def test_a_module_with_old_names_reports_an_unknown_name(module):
    with pytest.raises(AttributeError, match=f"'{module}' has no attribute 'nothing'"):
        resolve_name(f"{module}:nothing")


def test_a_module_inside_a_moved_package_is_found_by_its_old_path():
    assert import_module("paxos.sim.disk_state") is import_module("paxos.proof.sim.disk_state")


def test_an_old_path_does_not_shadow_a_function_named_like_a_module():
    import_module("paxos.verify.explore")
    assert callable(import_module("paxos.verify").explore)


def test_an_unknown_module_under_an_old_path_is_reported():
    with pytest.raises(ModuleNotFoundError, match="nothing"):
        import_module("paxos.verify.nothing")


def test_a_moved_module_runs_by_its_old_path():
    command = [sys.executable, "-m", "paxos.scenario.rules_page"]
    assert subprocess.run(command, capture_output=True, check=True).stdout.startswith(b"# ")


def test_the_heartbeats_leader_attribute_is_a_ballot():
    assert isinstance(LEADER, ProposalID)
    assert (LEADER, LEADER.node_id) == (ProposalID(1, "A"), "A")


def test_the_heartbeats_leader_attribute_exposes_its_ballot_and_times():
    assert (LEADER.ballot, LEADER.since, LEADER.until) == (ProposalID(1, "A"), 2.0, float("inf"))


def test_a_follower_has_the_fields_of_release_0_1():
    started = Heartbeats.begin("A", Quorums.majority("AB"), Timing(window=0.5), now=0.0)
    assert started.leader_until == float("-inf")
    ballot = ProposalID(1, "B")
    follower = started.receive_heartbeat(Heartbeat(ballot, 7.0), ballot, now=1.0).heartbeats
    assert (follower.heard_round, follower.leader_since, follower.leader_until) == (7.0, 1.0, 1.5)
    assert follower.challenge_at == follower.waits_until


def test_a_leader_of_release_0_1_plans_no_challenge():
    leader = LEADING.challenge_with(ProposalID(1, "A")).lead(2.0).heartbeats
    assert (leader.ballot, leader.challenge_at) == (ProposalID(1, "A"), float("inf"))


def test_an_undecided_node_needs_a_leader():
    assert Node.recover(Identity("shop", "A", "1"), Quorums.majority("A")).needs_a_leader


def test_members_from_a_slot_exclude_previously_removed_members():
    old, new = Member("A", "1"), Member("B", "1")
    configurations = Configurations.fixed(Configuration.of([old]))
    configurations = configurations.having_chosen(0, Change(Configuration.of([new])), window=4)
    assert configurations.members_from(3) == (old, new)
    assert configurations.members_from(4) == (new,)


def test_the_removal_functions_leave_a_log_with_fixed_members_unchanged():
    removal = import_module("paxos.log.removal")
    state = LogState(configurations=Configurations.fixed(Configuration.of([Member("A", "1")])))
    log = Log.recover(Identity("shop", "A", "1"), state, Limits())
    assert removal.part(log, log).node is log
    assert removal.confirm_removal(log, "B").node is log
    assert removal.receive_saved_below(log, "B", 0).node is log


def test_non_voters_are_still_called_learners():
    state = LogState(configurations=Configurations.fixed(Configuration.of([Member("A", "1")])))
    log = Log.recover(Identity("shop", "A", "1"), state, Limits())
    newcomer = Identity("shop", "B", "1")
    proposer = log.proposer.having_heard(log.slots, learner=newcomer, slot=0)
    assert proposer.learners == ((newcomer, 0),)
    assert replace(log, proposer=proposer).without_learners(["B"]).proposer.learners == ()


def test_a_custom_driver_still_saves_peer_positions_as_a_note():
    saved = PeerDisks().start(run=1, began=5).note
    disks = PeerDisks(note=saved, interval=3.0)
    assert disks.note() == saved
    assert disks.due_note(1.0) == resolve_name("paxos.store.jobs:KeepNote")(saved)
    assert disks.next_note == 4.0


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        ("paxos.log.proposer:LogProposer", {"learners": ((Identity("shop", "B", "1"), 0),)}),
        ("paxos.store.jobs:KeepNote", {"note": b"positions"}),
    ],
)
def test_a_struct_keeps_the_names_of_its_fields(path, fields):
    struct = resolve_name(path)(**fields)
    assert fields.items() <= asdict(struct).items()
    assert replace(struct, **fields) == struct


def test_the_election_timeout_of_the_metrics_is_still_called_window():
    assert resolve_name("paxos.engine.readiness:LeaderReports")(window=0.3).chosen_below == 0
    assert resolve_name("paxos.engine.stats:Stats")(window=0.3).reports.chosen_below == 0


def test_the_demand_within_method_still_checks_a_lease():
    with pytest.raises(MisuseError, match="outlasts the election timeout"):
        Lease(duration=1.0, drift=0.01).demand_within(Timing())


def test_a_history_error_accepts_its_old_keyword():
    assert str(HistoryError(line=1, trouble="no process")) == "line 1: no process"


@pytest.mark.long
@pytest.mark.parametrize("name", Path(__file__).with_name("modules-0.3.0.txt").read_text().split())
def test_every_module_of_release_0_3_0_can_still_be_imported(name: str) -> None:
    assert import_module(name).__name__.startswith("paxos")


def test_a_replica_can_be_observed_as_in_release_0_8_0():
    replica = Replica(Ledger)
    seen = []
    observer = SimpleNamespace(on_entry=lambda slot, *_: seen.append((slot, fired_timers(replica))))
    set_observer(replica, observer)
    replica.apply(0, Commands((b"anything",)))
    assert observer_of(replica) is observer
    assert seen == [(0, [])]


def test_a_report_is_told_from_a_snapshot_as_in_release_0_8_0():
    assert is_report(ASK_FOR_REPORT)
    assert not is_report(Piece(7, 0, b""))
