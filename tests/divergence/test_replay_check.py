"""What a node records about its entries, and what a replay concludes from that."""

import os
import shutil
from itertools import product
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from divergence.banks import CLOSE, PUT, Accounts, Bank, Doubling, Reworded, WithBonus
from divergence.benches import entry_of
from divergence.test_replay import TYPE_EDITS, Reminding, RemindingBank, Versioned
from divergence.tills import (
    PAY,
    WORLD,
    Book,
    DatedBook,
    DatedTill,
    FailingBook,
    FailingTill,
    RejectingBook,
    RewordedTill,
    SkimmingBook,
    SkimmingTill,
    Till,
    read_day,
)
from paxos._engine.divergence.answers import Answers
from paxos._engine.divergence.findings import Difference, Span
from paxos._engine.divergence.probation import confirming_member, differs_from_all
from paxos._engine.divergence.record import Page, RunRecord, Sample
from paxos._engine.divergence.replay import LostCommandError
from paxos._engine.divergence.rewrites import Refusing
from paxos.objects import with_objects
from paxos.state_machine import CommandError, Outbox, command
from paxos.state_machine._calls.composite import OBJECTS, OWN
from paxos.state_machine._inspection.checksums import DATABASE, checksums_of
from paxos.state_machine._trust import Doubt

OTHER = Till.ignore.call(b"")


class RefactoredTill(Till):
    @command
    def pay(self, cents: int) -> str:
        self.cents = cents + self.cents
        return "paid"


class RewordingBook(Book):
    @command
    def pay(self, cents: int) -> str:
        raise CommandError("not open")


class DependentBook(Book):
    """Its fingerprint does not show whether it fails."""

    @command
    def pay(self, cents: int) -> str:
        return os.environ["PAXOS_TEST_RECEIPT"]


class RefactoredDependentBook(Book):
    @command
    def pay(self, cents: int) -> str:
        return str(os.environ["PAXOS_TEST_RECEIPT"])


class DependentTill(Till):
    @command
    def pay(self, cents: int) -> str:
        return os.environ["PAXOS_TEST_RECEIPT"]


class RefactoredDependentTill(Till):
    @command
    def pay(self, cents: int) -> str:
        return str(os.environ["PAXOS_TEST_RECEIPT"])


class DependentTillWithOtherPadding(DependentTill):
    @command
    def pad(self, size: int) -> None:
        self.padding = b" " * size


class QuietTill(Till):
    mail: Outbox[int]


class MailingTill(QuietTill):
    @command
    def pay(self, cents: int) -> str:
        self.mail.put(cents)
        return super().pay(cents)


class RewordedAndFailing(Reworded):
    @command
    def put(self, owner: str, cents: int) -> None:
        raise KeyError(owner)


class UnremindingBank(Bank):
    @command
    def remind(self, seconds: float) -> None:
        pass


def with_active_objects(cls):
    def make():
        machine = with_objects(cls)()
        machine.active_version = machine.version
        return machine

    return make


def stopped_after(bench, make, *calls):
    node = bench.start("A", make)
    bench.call(*calls)
    node.stop()
    return node


def killed_after(bench, make, *calls, unrecorded=()):
    """The node has recorded the results of the calls, but no state."""
    node = bench.start("A", make)
    bench.call(*calls)
    bench.wait(0.5)
    bench.call(*unrecorded)
    node.kill()
    return node


def rewrite_record(node, **code):
    record = node.record
    node.file = b""
    node.save(RunRecord(replace(record.code, **code), record.page), lambda: None)


# Differences.


def test_a_harmless_edit_leaves_no_doubt(bench):
    node = stopped_after(bench, Till, PAY, OTHER)
    node.start(RefactoredTill)
    assert (node.replay.difference, node.replay.unchecked, node.doubts) == (None, None, set())
    assert node.replay.checks_whole_state


def test_reworded_results_are_a_difference_but_no_rewrite(bench):
    node = stopped_after(bench, Till, OTHER, PAY, PAY, OTHER)
    node.start(RewordedTill)
    assert node.replay.difference == Difference(1, 2, in_results=True, commands=("pay",))
    assert node.doubts == set()


def test_another_state_may_come_from_any_replayed_slot(bench):
    node = bench.start("A", Till)
    bench.call(PAY)
    node.take_snapshot()
    bench.call(OTHER, PAY, OTHER)
    bench.start("A", SkimmingTill)
    assert node.replay.difference == Difference(1, 3, attributes=("cents",))
    assert node.replay.rewrite.difference == Difference(2, 2, attributes=("cents",))


def test_the_first_other_result_locates_another_state(bench):
    node = stopped_after(bench, Till, OTHER, PAY, PAY, OTHER)
    node.start(FailingTill)
    assert node.replay.difference == Difference(1, 3, True, ("pay",), ("cents",))


@pytest.mark.parametrize(("old", "new"), [(QuietTill, MailingTill), (MailingTill, QuietTill)])
def test_other_jobs_are_a_rewrite_even_without_a_sample(bench, old, new):
    node = killed_after(bench, with_active_objects(old), OTHER, PAY)
    node.start(with_active_objects(new))
    assert node.replay.difference == Difference(1, 1, commands=("pay",), attributes=(OBJECTS,))
    assert node.replay.rewrite


def test_a_class_without_an_outbox_is_known_to_have_had_no_jobs(bench):
    node = killed_after(bench, with_active_objects(Till), PAY)
    node.start(with_active_objects(MailingTill))
    assert node.replay.rewrite


def test_jobs_that_an_older_release_has_not_recorded_are_no_difference(bench):
    node = killed_after(bench, with_active_objects(MailingTill), PAY)
    record = node.record
    node.file = b""
    node.save(RunRecord(replace(record.code, effects=None), Page(record.page.results)), list)
    node.start(with_active_objects(MailingTill))
    assert node.replay.difference is None


@pytest.mark.parametrize(("refusing", "is_refused"), [("EDITS", False), ("ANY_STATE", True)])
def test_another_meaning_of_stored_data_is_refused_only_by_a_setting(bench, refusing, is_refused):
    old, new = TYPE_EDITS["enum"]
    node = stopped_after(bench, old, PUT)
    node.start(new, refusing=Refusing[refusing])
    assert node.replay.difference
    assert (Doubt.UNCONFIRMED in node.doubts) == is_refused


@pytest.mark.parametrize("new", [TYPE_EDITS["enum"][0], Bank], ids=["same", "removed"])
def test_a_meaning_that_has_not_changed_is_no_difference(bench, new):
    node = stopped_after(bench, TYPE_EDITS["enum"][0], PUT)
    node.start(type("Edited", (Reworded, new), {}))
    assert node.replay.difference is None


def test_removed_timers_that_still_fire_are_reported_until_that_is_acknowledged(bench):
    node = bench.start("A", with_active_objects(RemindingBank))
    bench.call(Reminding.remind.call(99))
    node.take_snapshot()
    bench.start("AA", with_active_objects(UnremindingBank))
    assert "timers (removed" in str(node.replay.difference)
    bench.acknowledge()
    node.take_snapshot()
    bench.start("A", with_active_objects(type("Edited", (Reworded, UnremindingBank), {})))
    assert node.replay.difference is None


@pytest.mark.parametrize(
    ("old", "new", "call", "is_at_stake"),
    [(Bank, Reworded, CLOSE, False), (Till, RewordedTill, PAY, True)],
)
def test_only_the_new_result_of_a_success_changes_an_answer(bench, old, new, call, is_at_stake):
    node = stopped_after(bench, old, call)
    node.start(new, refusing=Refusing.NOTHING)
    assert node.replay.rewrites.changes_answers(1) == is_at_stake


def test_a_rewrite_puts_the_first_edited_success_at_stake(bench):
    node = stopped_after(bench, Till, OTHER, PAY, PAY)
    node.start(SkimmingTill)
    assert [node.replay.rewrites.changes_answers(below) for below in (1, 2)] == [False, True]


def test_a_call_that_now_succeeds_is_a_rewrite_that_changes_no_answer(bench):
    node = bench.start("A", FailingTill)
    bench.choose(entry_of(OTHER, PAY))
    bench.wait(0.5)
    node.kill()
    node.start(Till)
    assert "failed, but now succeeds" in node.replay.rewrite.cause
    assert not node.replay.rewrites.changes_answers(1)


@pytest.mark.parametrize(("effects", "is_refused"), [(None, False), ((), True)])
def test_only_a_difference_from_release_0_8_is_tolerated_across_restarts(
    bench, effects, is_refused
):
    node = stopped_after(bench, Till, PAY)
    node.start(FailingTill, refusing=Refusing.NOTHING)
    node.stop()
    rewrite_record(node, effects=effects)
    bench.start("AA", FailingTill)
    assert (node.replay.rewrite is not None) == is_refused


# A replay that may still be refused.


def test_an_edit_is_unchecked_until_the_last_recorded_entry_is_replayed(bench):
    node = stopped_after(bench, Till, PAY, PAY)
    node.start(RefactoredTill, known_below=1)
    assert (node.doubts, node.replay.unchecked) == ({Doubt.UNCHECKED}, None)
    node.catch_up()
    assert node.doubts == set()


@pytest.mark.parametrize(("make", "refusing"), [(Till, "EDITS"), (SkimmingTill, "NOTHING")])
def test_a_replay_that_no_edit_can_fail_is_not_in_doubt(bench, make, refusing):
    node = stopped_after(bench, Till, PAY, PAY)
    node.start(make, known_below=1, refusing=Refusing[refusing])
    assert node.doubts == set()


@pytest.mark.parametrize("known_below", [1, 2])
def test_a_provisional_replay_does_not_change_the_record(bench, known_below):
    node = stopped_after(bench, Till, PAY, PAY)
    before = node.record
    node.start(SkimmingTill, known_below=known_below)
    bench.wait()
    node.stop()
    assert node.record == before


def test_a_stop_amid_a_replay_does_not_claim_that_later_entries_never_ran(bench):
    node = killed_after(bench, Till, PAY, PAY)
    node.start(Till, known_below=1)
    node.stop()
    assert node.record.page.stopped_below is None


def test_a_clean_stop_remembers_how_far_an_earlier_process_may_have_run(bench):
    node = killed_after(bench, Till, PAY, unrecorded=[PAY])
    node.start(Till, known_below=1)
    node.stop()
    assert node.record.page.stopped_below == 2


def test_a_snapshot_from_a_peer_ends_an_unconfirmed_replay(bench):
    bench.start("AB", Till)
    bench.call(PAY)
    node = bench.start("A", SkimmingTill)
    assert node.doubts == {Doubt.UNCHECKED, Doubt.UNCONFIRMED, Doubt.NEW_EDIT}
    node.install_from("B")
    assert (node.doubts, node.replay.difference) == (set(), None)


def test_a_database_does_not_commit_a_rewrite_to_compare_its_state(bench):
    node = bench.start("A", Book)
    bench.call(PAY)
    node.observer.sample()
    bench.wait(0.5)
    node.kill()
    (database,) = (bench.root / "A").iterdir()
    for file in database.iterdir():  # as if a power cut had undone its commits
        file.unlink()
    node.start(SkimmingBook)
    assert node.replay.rewrite
    node.kill()
    node.start(Book)
    assert node.replica.machine.total() == 5


# Resolving a difference.


@pytest.mark.parametrize("edited", [SkimmingTill, RewordedTill, FailingTill])
def test_the_first_results_and_state_stay_on_record_while_they_differ(bench, edited):
    node = stopped_after(bench, Till, PAY)
    bench.start("AA", edited, refusing=Refusing.NOTHING)
    assert node.replay.difference
    bench.start("A", Till)
    assert (node.replay.difference, node.doubts) == (None, set())


@pytest.mark.parametrize(("edited", "may_record"), [(RewordedTill, True), (FailingTill, False)])
def test_new_samples_are_recorded_if_only_results_differ(bench, edited, may_record):
    node = stopped_after(bench, Till, PAY)
    node.start(edited, refusing=Refusing.NOTHING)
    assert node.replay.may_record_state == may_record


def test_no_sample_is_recorded_after_other_results_until_the_state_was_compared(bench):
    node = killed_after(bench, Till, PAY)
    node.start(RewordedTill)
    node.stop()
    assert node.record.page.state is None


@pytest.mark.parametrize("end", ["stop", "kill"])
@pytest.mark.parametrize("edited", [SkimmingTill, FailingTill, MailingTill])
def test_an_acknowledged_replay_counts_as_the_first_run(bench, edited, end):
    node = stopped_after(bench, with_active_objects(QuietTill), PAY)
    node.start(with_active_objects(edited), refusing=Refusing.NOTHING)
    bench.acknowledge()
    bench.wait(0.5)
    getattr(node, end)()
    node.start(with_active_objects(edited))
    assert (node.replay.difference, node.doubts) == (None, set())
    bench.start("A", with_active_objects(QuietTill))
    assert node.replay.rewrite


def test_a_replayed_acknowledgment_without_a_record_does_not_cover_a_new_difference(bench):
    node = bench.start("A", Till)
    bench.call(PAY)
    bench.wait(0.5)
    bench.acknowledge()
    node.kill()
    node.start(RewordedTill)
    assert node.replay.difference


def test_a_confirmed_replay_has_no_unchecked_calls(bench):
    node = killed_after(bench, FailingTill, PAY)
    node.start(Till)
    node.replay.resolve()
    assert (node.replay.unchecked, node.doubts) == (None, set())


def test_a_replay_in_progress_keeps_the_sample_of_the_first_run(bench):
    node = stopped_after(bench, Till, PAY, PAY)
    node.start(Till, known_below=1)
    node.stop()
    assert node.record.page.state.applied_below == 2


def test_an_acknowledgment_does_not_end_a_rewrite(bench):
    node = stopped_after(bench, Till, PAY)
    node.start(SkimmingTill)
    bench.acknowledge()
    assert Doubt.UNCONFIRMED in node.doubts


@pytest.mark.parametrize(("has_snapshot", "remains"), [(True, True), (False, False)])
def test_going_back_ends_a_difference_unless_a_snapshot_covers_it(bench, has_snapshot, remains):
    node = stopped_after(bench, Till, PAY)
    node.start(RewordedTill)
    if has_snapshot:
        node.take_snapshot()
    bench.start("A", Till)
    assert (node.replay.difference is not None) == remains


def with_changed_rows(bench, monkeypatch):
    """Return a node that has lost its database, and rebuilt it on a later day."""
    node = stopped_after(bench, DatedBook, PAY)
    shutil.rmtree(bench.root / node.node_id)
    monkeypatch.setitem(WORLD, "day", 1)
    node.start(DatedBook)
    return node


@pytest.mark.parametrize("end", ["stop", "kill"])
@pytest.mark.parametrize("later_step", ["nothing", "call", "snapshot"])
def test_changed_rows_are_still_reported_after_restarts(bench, monkeypatch, later_step, end):
    node = with_changed_rows(bench, monkeypatch)
    for _ in range(3):
        if later_step != "nothing":
            bench.call(PAY)
        bench.wait()
        if later_step == "snapshot":
            node.take_snapshot()
        getattr(node, end)()
        node.start(DatedBook)
        assert node.replay.difference.attributes == (DATABASE,)


def test_an_acknowledgment_ends_a_report_of_changed_rows(bench, monkeypatch):
    node = with_changed_rows(bench, monkeypatch)
    bench.call(OTHER)
    bench.start("A", DatedBook)
    bench.acknowledge()
    bench.start("A", DatedBook)
    assert node.replay.difference is None


def test_a_correct_rebuild_ends_a_report_of_changed_rows(bench, monkeypatch):
    node = with_changed_rows(bench, monkeypatch)
    bench.call(OTHER)
    bench.start("A", DatedBook)
    node.stop()
    shutil.rmtree(bench.root / "A")
    monkeypatch.setitem(WORLD, "day", 0)
    node.start(DatedBook)
    assert node.replay.difference is None


def test_going_back_forgets_the_samples_of_an_edit_that_has_only_replayed(bench):
    node = killed_after(bench, Till, PAY)
    bench.start("A", SkimmingTill)
    bench.start("A", Till)
    assert (node.replay.difference, node.doubts) == (None, set())
    node.kill()
    node.start(Till)
    assert node.replay.difference is None


def test_going_back_restores_a_success_that_the_edit_has_only_replayed(bench):
    node = killed_after(bench, Till, unrecorded=[PAY])
    bench.start("A", FailingTill)
    bench.start("A", Till)
    assert (node.replay.difference, node.doubts) == (None, set())


def test_going_back_restores_a_rejection_that_the_edit_has_only_reworded(bench):
    node = killed_after(bench, Bank, unrecorded=[CLOSE])
    bench.start("A", Reworded)
    bench.start("A", Bank)
    assert node.replay.difference is None


def test_going_back_does_not_undo_a_success_that_the_edit_has_only_replayed(bench):
    node = killed_after(bench, FailingTill, unrecorded=[PAY])
    bench.start("A", Till)
    bench.start("A", FailingTill)
    assert node.replay.rewrite


def test_going_back_does_not_change_a_result_of_a_new_call(bench):
    node = bench.start("A", Till)
    bench.start("A", FailingTill)
    bench.call(PAY)
    bench.start("A", Till)
    assert "failed, but now succeeds" in node.replay.rewrite.cause
    assert node.doubts == {Doubt.UNCHECKED, Doubt.UNCONFIRMED}


def test_a_third_class_is_bound_by_a_result_that_the_second_has_only_replayed(bench):
    node = killed_after(bench, Till, unrecorded=[PAY])
    bench.start("A", FailingTill)
    bench.start("A", RefactoredTill)
    assert "failed, but now succeeds" in node.replay.rewrite.cause


# Replays that nothing can check.


def test_edited_calls_without_a_sample_are_unchecked_until_that_is_acknowledged(bench):
    node = killed_after(bench, Till, OTHER, PAY, unrecorded=[PAY, OTHER])
    node.start(SkimmingTill)
    assert not node.replay.checks_whole_state
    bench.call(PAY)
    bench.start("A", SkimmingTill)
    assert node.replay.unchecked == Difference(1, 2, commands=("pay",))
    assert sum("could not check" in line for line in node.warnings) == 2
    bench.acknowledge()
    assert node.replay.unchecked is None


@pytest.mark.parametrize(("calls", "is_checked"), [((), True), ((PAY,), False)])
def test_a_state_is_checked_if_its_sample_covers_the_last_replayed_slot(bench, calls, is_checked):
    node = bench.start("A", Till)
    bench.call(PAY)
    bench.wait()
    bench.call(*calls)
    node.kill()
    node.start(Till)
    assert node.replay.checks_whole_state == is_checked


def test_a_sample_checks_only_the_calls_before_it(bench):
    node = bench.start("A", Till)
    bench.call(PAY)
    bench.wait()
    bench.call(PAY)
    node.kill()
    node.start(RefactoredTill)
    assert node.replay.unchecked == Difference(1, 1, commands=("pay",))


def test_a_call_that_fails_does_not_acknowledge_unchecked_calls(bench):
    node = killed_after(bench, Bank, PUT)
    node.start(Doubling)
    bench.call(CLOSE)
    assert node.replay.unchecked


def test_a_sample_of_the_shared_objects_alone_checks_no_call(bench):
    node = bench.start("A", with_active_objects(Till))
    node.observer.sampler.record_sizes({OWN: 1 << 30})
    bench.call(PAY)
    bench.start("A", with_active_objects(SkimmingTill))
    assert node.replay.unchecked


def test_a_replayed_acknowledgment_does_not_cover_an_unchecked_edit(bench):
    node = bench.start("A", Till)
    bench.call(PAY)
    bench.acknowledge()
    node.kill()
    node.start(SkimmingTill)
    assert node.replay.unchecked


def test_a_snapshot_from_a_peer_ends_the_report_of_unchecked_calls(bench):
    bench.start("B", Till)
    node = killed_after(bench, Till, PAY)
    node.start(SkimmingTill)
    node.install_from("B")
    assert node.replay.unchecked is None


def test_its_own_snapshot_does_not_end_the_report_of_unchecked_calls(bench):
    node = killed_after(bench, Till, PAY)
    node.start(SkimmingTill)
    node.take_snapshot()
    bench.start("A", SkimmingTill)
    assert node.replay.unchecked == Difference(0, 0, commands=("pay",))


def test_a_call_that_a_database_has_committed_is_not_unchecked(bench):
    node = bench.start("A", Book)
    bench.call(PAY)
    node.observer.commit_storage()
    bench.call(PAY)
    node.kill()
    node.start(SkimmingBook)
    assert node.replay.unchecked == Difference(1, 1, commands=("pay",))


def test_an_entry_that_was_logged_but_not_run_before_a_clean_stop_is_new(bench):
    node = stopped_after(bench, Till, OTHER)
    bench.call(PAY)
    node.slots.end = 2
    node.start(SkimmingTill)
    assert (node.replay.unchecked, node.replay.code_since) == (None, 1)


@pytest.mark.parametrize("is_equal", [True, False])
def test_a_large_state_is_compared_with_the_sample_of_the_last_stop(bench, is_equal):
    node = bench.start("A", Till)
    bench.call(PAY)
    node.replay.record_stop_state(Sample(1, checksums_of(node.replica.machine)))
    bench.wait(0.5)
    node.kill()
    node.start(RefactoredTill if is_equal else SkimmingTill)
    node.replay.check_stop_state(checksums_of(node.replica.machine))
    assert (Doubt.UNCONFIRMED not in node.doubts) == is_equal
    assert (node.replay.unchecked, node.replay.expected_stop_state) == (None, None)


@pytest.mark.parametrize(("snapshot_below", "is_expected"), [(0, True), (1, False)])
def test_a_sample_that_a_snapshot_covers_is_not_expected(bench, snapshot_below, is_expected):
    node = bench.start("A", Till)
    bench.call(PAY)
    node.replay.record_stop_state(Sample(1, {}))
    node.stop()
    node.start(Till, known_below=0)
    node.replay.skip_to(snapshot_below)
    expected = node.replay.expected_state, node.replay.expected_stop_state
    assert [each is not None for each in expected] == [is_expected] * 2


# Lost commands.


def test_only_the_call_that_had_succeeded_counts_as_lost(bench):
    node = bench.start("A", Bank)
    bench.choose(entry_of(CLOSE, PUT))
    bench.start("A", Accounts, accepts_loss=True)
    assert node.replay.lost == {"put": "in slot 0"}
    assert node.doubts == set()


def test_an_accepted_loss_of_an_unrecorded_call_is_a_difference(bench):
    node = killed_after(bench, Bank, unrecorded=[PUT])
    node.start(Accounts, accepts_loss=True, refusing=Refusing.ANY_STATE)
    assert node.replay.difference == Difference(0, 0, in_results=True, commands=("put",))
    assert not node.replay.may_record_state


def test_an_accepted_loss_excuses_the_state_that_follows_from_it(bench):
    node = stopped_after(bench, Bank, PUT)
    node.start(Accounts, accepts_loss=True, refusing=Refusing.ANY_STATE)
    assert node.doubts == set()


def test_the_command_of_a_pending_timer_must_still_decode(bench):
    node = bench.start("A", with_active_objects(RemindingBank))
    bench.call(Reminding.remind.call(99))
    node.take_snapshot()
    with pytest.raises(LostCommandError, match="put of a pending timer"):
        bench.start("A", with_active_objects(Reminding))


def test_a_call_of_a_version_that_was_never_active_is_not_lost(bench):
    node = killed_after(bench, Versioned, unrecorded=[Versioned.bonus.call()])
    node.start(Bank)
    assert node.replay.difference is None


def test_a_new_call_of_a_removed_command_is_not_lost(bench):
    stopped_after(bench, WithBonus, PUT)
    node = bench.start("A", Bank)
    bench.call(WithBonus.bonus.call())
    assert node.replay.difference is None


def test_a_doubtful_replay_is_not_recorded_until_a_snapshot_covers_it(bench):
    node = stopped_after(bench, Bank, PUT)
    node.file = b""
    node.start(Accounts)
    bench.call(PUT)
    bench.wait()
    assert (node.record.code, list(node.record.page.results)) == (None, [1])
    assert node.record.page.state is None
    node.take_snapshot()
    bench.wait()
    assert node.record.code is not None


def test_an_unrecorded_call_that_never_decoded_is_not_lost(bench):
    node = killed_after(bench, Bank, unrecorded=[WithBonus.bonus.call()])
    node.start(Doubling)
    assert node.replay.difference is None


def test_an_unrecorded_call_with_wrong_arguments_is_not_lost(bench):
    malformed = SimpleNamespace(payload=PUT.payload[:-1] + b"\xc0")
    node = killed_after(bench, Bank, unrecorded=[malformed])
    node.start(Doubling)
    assert node.replay.difference is None


def test_a_vote_that_still_decodes_is_not_lost_although_its_command_has_changed(bench):
    class Tipping(Bank):
        @command
        def put(self, owner: str, cents: int, tip: int = 0) -> None:
            super().put(owner, cents + tip)

    node = stopped_after(bench, Bank, PUT)
    node.start(Tipping, accepts_loss=True)
    node.replay.check_vote(1, entry_of(PUT))
    assert node.replay.lost == {}


def test_a_vote_is_lost_only_if_its_call_is_not_known_to_have_failed(bench):
    node = stopped_after(bench, Bank, CLOSE, PUT)
    node.start(Accounts, known_below=0, accepts_loss=True)
    for slot, entry in enumerate(bench.log):
        node.replay.check_vote(slot, entry)
    assert list(node.replay.lost) == ["put"]


# Crashes of a database.


def test_a_database_commits_and_records_a_crash_at_once(bench):
    node = killed_after(bench, FailingBook, PAY)
    assert (node.record.page.crashes, node.saved[-1].needs_sync) == ({0}, True)
    node.start(Book)
    assert (node.replica.machine.total(), node.replay.difference) == (0, None)


@pytest.mark.parametrize(("make", "is_refused"), [(FailingBook, True), (RejectingBook, False)])
def test_an_edit_must_not_crash_on_an_unrecorded_call(bench, make, is_refused):
    node = killed_after(bench, Book, unrecorded=[PAY])
    node.start(make, known_below=0)
    node.catch_up()
    assert (Doubt.UNCONFIRMED in node.doubts) == is_refused


def test_a_crash_is_found_among_the_successes_of_its_entry(bench):
    node = bench.start("A", Book)
    bench.choose(entry_of(OTHER, PAY))
    node.kill()
    node.start(FailingBook)
    assert "pay fails in slot 0" in node.replay.rewrite.cause


def test_an_edited_call_that_succeeds_beside_a_crash_is_no_rewrite(bench):
    node = bench.start("A", Book)
    bench.call(OTHER)
    bench.log.append(entry_of(PAY, Till.pad.call(1 << 62)))
    node.kill()
    node.slots.end = 2
    node.start(SkimmingBook)
    assert (node.record.page.crashes, node.replay.rewrite) == ({1}, None)


def test_a_committed_crash_whose_record_was_lost_is_not_blamed_on_an_edit(bench):
    node = killed_after(bench, FailingBook, unrecorded=[PAY])
    node.start(Book)
    assert node.replay.rewrite is None


def test_a_crash_that_is_refused_is_not_committed(bench):
    node = killed_after(bench, Book, unrecorded=[PAY])
    bench.start("A", FailingBook)
    bench.start("A", Book)
    assert node.replica.machine.total() == 5


def test_an_edit_may_crash_on_a_new_call(bench):
    node = stopped_after(bench, Book, PAY)
    node.start(FailingBook)
    bench.call(PAY)
    assert node.doubts == set()


@pytest.mark.parametrize(
    ("old", "new", "has_crashed", "is_refused"),
    [
        (RejectingBook, FailingBook, False, True),
        (RejectingBook, FailingBook, True, False),
        (RejectingBook, RewordingBook, False, False),
    ],
)
def test_a_rejection_must_not_become_a_crash(bench, old, new, has_crashed, is_refused):
    node = killed_after(bench, old, PAY)
    if has_crashed:
        node.save(RunRecord(node.record.code, Page(crashes={0})), list)
    node.start(new)
    assert (node.replay.rewrite is not None) == is_refused


# Which code has run which slot.


def test_a_kill_leaves_only_the_slots_without_a_result_unrecorded(bench):
    node = killed_after(bench, Till, PAY, PAY, unrecorded=[PAY])
    node.start(RefactoredTill)
    assert node.record.code.deploys[-1].rerun == range(2, 3)


def test_a_node_knows_which_class_ran_each_slot_first(bench):
    node = stopped_after(bench, Bank, CLOSE)
    first = node.replay.code_checksum
    bench.start("A", Doubling)
    second = node.replay.code_checksum
    bench.call(CLOSE)
    replay = bench.start("A", Bank).replay
    assert [replay.code_checksum_at(slot) for slot in range(-1, 3)] == [None, first, second, first]
    assert [replay.other_code_since(slot) for slot in range(3)] == [0, 1, 1]
    assert replay.code_since == 2


@pytest.mark.parametrize(
    ("slot", "is_first_run", "has_changed"),
    [(0, False, True), (1, False, False), (1, True, True), (2, True, False), (-1, True, False)],
)
def test_an_unrecorded_slot_has_the_new_code_unless_it_kept_its_first_run(
    bench, slot, is_first_run, has_changed
):
    node = killed_after(bench, Till, PAY, unrecorded=[PAY])
    node.start(RefactoredTill)
    assert node.replay.has_code_changed_since(slot, is_first_run=is_first_run) == has_changed


# Confirmation by peers.


def witness_for(node):
    node.bench.wait()
    quorums = node.bench.configuration.quorums
    return confirming_member(node.observer, node.replay.rewrite, node.node_id, quorums)


def with_wrong_follower(bench, right, wrong, call, leader=None):
    bench.start("AB", right)
    node = bench.start("C", wrong)
    if leader:
        bench.elect(leader)
    bench.wait()
    bench.call(call)
    bench.wait()
    return node


@pytest.mark.parametrize("wrong", [SkimmingTill, FailingTill])
@pytest.mark.parametrize("leader", ["B", None])
def test_only_the_leader_confirms_a_new_edit(bench, wrong, leader):
    node = with_wrong_follower(bench, Till, wrong, PAY, leader)
    bench.start("C", Till)
    assert witness_for(node) == leader


@pytest.mark.parametrize(("stopped", "witness"), [("", "A"), ("B", None)])
def test_all_other_members_confirm_a_rollback(bench, stopped, witness):
    bench.start("C", Till)
    node = with_wrong_follower(bench, Till, SkimmingTill, PAY)
    if stopped:
        bench[stopped].stop()
    bench.start("C", Till)
    assert witness_for(node) == witness


@pytest.mark.parametrize(("restarted", "witness"), [(False, "A"), (True, None)])
def test_a_first_run_confirms_a_command_that_the_node_lacked(bench, restarted, witness):
    node = with_wrong_follower(bench, WithBonus, Bank, WithBonus.bonus.call())
    bench["B"].stop()
    if restarted:
        bench.start("A", WithBonus)
    bench.start("C", WithBonus)
    assert witness_for(node) == witness


@pytest.mark.parametrize(("others", "witness"), [("AB", "A"), ("A", None)])
def test_voters_confirm_a_crash_whose_result_was_not_recorded(bench, others, witness):
    bench.start(others, FailingBook)
    node = bench.start("C", Book)
    bench.wait()
    bench.call(PAY)
    node.kill()
    node.start(FailingBook)
    assert witness_for(node) == witness


@pytest.mark.parametrize(
    ("of_a", "witness"), [(DependentBook, "A"), (RefactoredDependentBook, None)]
)
def test_one_member_confirms_an_unrecorded_crash_if_it_has_the_earlier_code(bench, of_a, witness):
    bench.start("A", of_a)
    node = bench.start("C", DependentBook)
    bench.wait()
    node.kill()
    bench.call(PAY)
    node.slots.end = 1
    node.start(RefactoredDependentBook)
    assert witness_for(node) == witness


def test_all_other_members_confirm_a_rewrite_that_no_edit_explains(bench, monkeypatch):
    node = bench.start("C", DependentTill)
    bench.call(PAY)
    monkeypatch.setenv("PAXOS_TEST_RECEIPT", "paid")
    for node_id in "ABC":
        bench.start(node_id, DependentTill).catch_up()
    assert witness_for(node) == "A"


def kill_leader(bench):
    """Kill the leader, and account for its ballot as a recovery does."""
    node = bench[bench.leader]
    node.kill()
    end = len(bench.log)
    recorded_below = max(node.record.page.results, default=-1) + 1
    answers = node.history.answers.after_restart(node.durable.ballot, end, end, recorded_below)
    node.history = replace(node.history, answers=answers)


EQUIVALENT_TILLS = [DependentTill, RefactoredDependentTill, DependentTillWithOtherPadding]
EQUIVALENT_DEPLOYS = list(product(EQUIVALENT_TILLS, repeat=2))
# No node can tell this one from the rollback of a wrong edit, which the leader must confirm.
EQUIVALENT_DEPLOYS.remove((RefactoredDependentTill, DependentTill))


@pytest.mark.parametrize(("first", "make"), EQUIVALENT_DEPLOYS)
@pytest.mark.parametrize("afterward", ["nothing", "restart", "install"])
def test_a_leader_that_has_lost_its_answer_does_not_confirm_undoing_it(
    bench, monkeypatch, first, make, afterward
):
    bench.start("A", DependentTill)
    node = bench.start("C", first)
    bench.elect("A")
    bench.wait()
    monkeypatch.setenv("PAXOS_TEST_RECEIPT", "paid")
    bench.call(PAY)
    kill_leader(bench)
    monkeypatch.delenv("PAXOS_TEST_RECEIPT")
    bench.wait()
    node.stop()
    bench.start("AB", DependentTill).catch_up()
    if afterward == "restart":
        bench.start("A", DependentTill)
    elif afterward == "install":
        bench["A"].install_from("B")
    bench.wait()
    node.start(make)
    assert node.replay.rewrite is not None
    assert witness_for(node) is None


@pytest.mark.parametrize(
    ("has_succeeded", "is_recorded"), [(True, True), (False, True), (False, False)]
)
def test_a_killed_leader_confirms_a_recorded_result_or_a_new_success(
    bench, monkeypatch, has_succeeded, is_recorded
):
    def set_up_host(*, succeeds):
        if succeeds:
            monkeypatch.setenv("PAXOS_TEST_RECEIPT", "paid")
        else:
            monkeypatch.delenv("PAXOS_TEST_RECEIPT", raising=False)

    node = bench.start("AC", DependentTill)
    bench.elect("A")
    bench.wait()
    bench.log.append(entry_of(PAY))
    set_up_host(succeeds=has_succeeded)
    node.catch_up()
    set_up_host(succeeds=not has_succeeded)
    bench["A"].catch_up()
    if is_recorded:
        bench.wait(0.3)
    kill_leader(bench)
    bench.start("AC", DependentTill)
    assert witness_for(node) == "A"


class SkimmingAndRewordedTill(Till):
    @command
    def pay(self, cents: int) -> str:
        self.cents += cents - 1
        return "thank you"


class OneSaleTill(Till):
    @command
    def pay(self, cents: int) -> str:
        if self.cents:
            raise CommandError("sold out")
        self.cents += cents
        return "paid"


@pytest.mark.parametrize(
    ("old", "edit"), [(Till, SkimmingTill), (Till, SkimmingAndRewordedTill), (OneSaleTill, Till)]
)
def test_a_killed_leader_with_other_code_confirms_a_rollback(bench, old, edit):
    bench.start("ABC", old)
    bench.start("BC", edit)
    bench.elect("A")
    bench.wait()
    bench.call(PAY)
    bench.wait()
    bench.call(PAY)
    kill_leader(bench)
    bench.start("ABC", old)
    assert [witness_for(bench[node_id]) for node_id in "BC"] == ["A", "A"]


class RatedTill(Till):
    @command
    def pay(self, cents: int) -> str:
        self.padding += b"x"
        rate = int(os.environ["PAXOS_TEST_RATE"])
        if rate and len(self.padding) == 1:
            raise CommandError("not open yet")
        self.cents += cents * rate
        return str(cents * rate)


class RefactoredRatedTill(RatedTill):
    @command
    def ignore(self, data: bytes) -> None:
        len(data)


def test_a_later_edit_does_not_let_a_killed_leader_confirm_changing_its_answer(bench, monkeypatch):
    monkeypatch.setenv("PAXOS_TEST_RATE", "1")
    bench.start("AC", RatedTill)
    bench.elect("A")
    bench.wait()
    bench.call(PAY)
    bench.call(PAY)
    kill_leader(bench)
    bench.wait()
    node = bench.start("C", RefactoredRatedTill)
    bench.log.append(entry_of(Till.ignore.call(b"")))
    node.catch_up()
    bench.wait()
    node.stop()
    monkeypatch.setenv("PAXOS_TEST_RATE", "0")
    bench.start("AB", RatedTill).catch_up()
    bench["A"].catch_up()
    bench.wait()
    node = bench.start("C", RatedTill)
    assert node.replay.rewrite is not None
    assert witness_for(node) is None


def test_a_member_must_agree_through_the_last_slot_that_differs(bench):
    node = with_wrong_follower(bench, Bank, RewordedAndFailing, PUT, leader="A")
    bench.log.append(entry_of(CLOSE))
    node.catch_up()
    bench.start("C", Bank)
    assert witness_for(node) is None
    bench["A"].catch_up()
    assert witness_for(node) == "A"


def test_nobody_confirms_a_replay_before_its_end(bench):
    node = with_wrong_follower(bench, Till, FailingTill, PAY, leader="A")
    bench.call(PAY)
    bench.start("C", Till, known_below=1)
    assert witness_for(node) is None


def test_a_leader_confirms_nothing_unless_it_led_in_the_last_rewritten_slot_too(bench):
    node = with_wrong_follower(bench, Till, FailingTill, PAY, leader="A")
    bench.elect("B")
    bench.call(PAY)
    bench.start("C", Till)
    assert witness_for(node) is None


@pytest.mark.parametrize(("make", "witness"), [(Till, "A"), (RefactoredTill, None)])
def test_without_a_common_sample_only_the_same_code_confirms_a_state(bench, make, witness):
    node = with_wrong_follower(bench, Till, SkimmingTill, PAY, leader="A")
    bench.start("C", make)
    node.observer.sampler.record_sizes({OWN: 1 << 30})
    assert witness_for(node) == witness


@pytest.mark.parametrize(("others", "is_alone"), [("AB", True), ("A", False), ("", False)])
def test_a_replay_is_hopeless_once_it_differs_from_every_member(bench, others, is_alone):
    bench.start(f"{others}C", Till)
    bench.call(PAY)
    node = bench.start("C", FailingTill)
    bench.wait()
    assert differs_from_all(node.observer, "C", bench.configuration.quorums) == is_alone


def test_a_leader_does_not_vouch_for_answers_that_it_could_not_check(bench):
    node = bench.start("BA", Till)
    bench.elect("A")
    bench.call(OTHER, PAY, PAY)
    node.resign()
    bench.call(PAY)
    bench.wait(0.5)
    node.kill()
    node.start(SkimmingTill)
    bench.wait()
    assert node.reports["B"].first_run.unchecked == Span(1, 2)


def diverged_by_date(bench):
    """Return a node whose replay of slot 0 differs, although its code does not."""
    WORLD["day"] = 0
    node = stopped_after(bench, DatedTill, PAY)
    WORLD["day"] = 1
    node.start(DatedTill)
    assert node.replay.difference is not None
    return node


@pytest.mark.parametrize("restarts", [0, 1])
def test_calls_answered_during_a_difference_are_unchecked_once_it_ends(bench, restarts):
    node = diverged_by_date(bench)
    bench.elect("A")
    bench.call(PAY, PAY)
    for _ in range(restarts):
        bench.start("A", DatedTill)
        assert node.replay.unchecked is None
    WORLD["day"] = 0
    bench.start("A", DatedTill)
    assert (node.replay.difference, node.replay.unchecked) == (None, Difference(1, 2))
    assert "may have answered them while its state differed" in node.warnings[-1]


def test_a_call_answered_during_a_difference_is_unchecked_without_its_result(bench):
    node = diverged_by_date(bench)
    bench.elect("A")
    bench.call(PAY)
    node.kill()
    node.history = replace(node.history, answers=Answers(ballot=1, below=2))
    WORLD["day"] = 0
    node.start(DatedTill)
    assert node.replay.unchecked == Difference(1, 1)


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_a_restart_amid_the_replay_does_not_forget_the_calls_answered_in_doubt(bench, end):
    node = diverged_by_date(bench)
    bench.elect("A")
    bench.call(PAY)
    node.stop()
    WORLD["day"] = 0
    node.start(DatedTill, known_below=1)
    getattr(node, end)()
    node.start(DatedTill)
    assert (node.replay.difference, node.replay.unchecked) == (None, Difference(1, 1))


def test_a_snapshot_amid_the_replay_does_not_bring_back_a_difference(bench):
    node = diverged_by_date(bench)
    bench.elect("A")
    bench.call(PAY)
    node.stop()
    WORLD["day"] = 0
    node.start(DatedTill, known_below=1)
    node.take_snapshot()
    bench.start("A", DatedTill)
    assert node.replay.difference is None


def test_a_follower_that_goes_back_has_no_unchecked_calls(bench):
    node = diverged_by_date(bench)
    bench.call(PAY)
    WORLD["day"] = 0
    bench.start("A", DatedTill)
    assert (node.replay.difference, node.replay.unchecked) == (None, None)


def test_calls_answered_with_reworded_results_are_checked_by_a_sample(bench):
    node = stopped_after(bench, Till, PAY)
    node.start(RewordedTill)
    bench.elect("A")
    bench.call(OTHER)
    bench.start("A", Till)
    assert (node.replay.difference, node.replay.unchecked) == (None, None)


def test_a_restart_does_not_blame_a_checked_deploy_for_a_later_difference(bench):
    WORLD["day"] = 0
    node = stopped_after(bench, Till, PAY)
    node.start(DatedTill)
    bench.call(OTHER)
    WORLD["day"] = 1
    for _ in range(2):
        bench.start("A", DatedTill)
        assert node.replay.difference is not None
        assert node.replay.runs_old_code


def test_a_restart_still_blames_the_deploy_that_has_caused_a_difference(bench):
    node = stopped_after(bench, Till, PAY)
    for _ in range(2):
        bench.start("A", RewordedTill)
        bench.call(PAY)
        assert not node.replay.runs_old_code


def test_a_deploy_stays_to_blame_if_its_own_calls_differ_too(bench):
    class DatedReceipts(Till):
        @command
        def pay(self, cents: int) -> str:
            self.cents += cents
            return f"paid on day {read_day()}"

    node = stopped_after(bench, Till, PAY)
    for day in range(2):
        WORLD["day"] = day
        bench.start("A", DatedReceipts)
        bench.call(PAY)
    assert node.replay.difference.last == 1
    assert not node.replay.runs_old_code
