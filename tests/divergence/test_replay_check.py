"""What a node records about its entries, and what a replay concludes from that."""

import shutil
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from divergence.banks import CLOSE, PUT, Accounts, Bank, Doubling, Reworded, WithBonus
from divergence.benches import entry_of
from divergence.test_replay import TYPE_EDITS, Reminding, RemindingBank, Versioned
from divergence.tills import (
    OTHER,
    PAY,
    WORLD,
    Book,
    DatedBook,
    DatedTill,
    FailingTill,
    RewordedTill,
    SkimmingBook,
    SkimmingTill,
    Till,
)
from paxos._engine.divergence.findings import Difference
from paxos._engine.divergence.first_run import FirstRun, Page, Sample
from paxos._engine.divergence.replay import ChangedReplayError, LostCommandError
from paxos.objects import with_objects
from paxos.state_machine import Outbox, command
from paxos.state_machine._calls.combined import OBJECTS
from paxos.state_machine._inspection.checksums import DATABASE, checksums_of
from paxos.state_machine._trust import Doubt


class RefactoredTill(Till):
    @command
    def pay(self, cents: int) -> str:
        self.cents = cents + self.cents
        return "paid"


class QuietTill(Till):
    mail: Outbox[int]


class MailingTill(QuietTill):
    @command
    def pay(self, cents: int) -> str:
        self.mail.put(cents)
        return super().pay(cents)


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


# Differences.


def test_a_harmless_edit_leaves_no_doubt(bench):
    node = stopped_after(bench, Till, PAY, OTHER)
    node.start(RefactoredTill)
    assert (node.replay.difference, node.doubts) == (None, set())


@pytest.mark.parametrize(
    ("old", "new", "cause"),
    [
        (Till, RewordedTill, r"results differ in slot 1 \(running pay\)"),
        (Till, FailingTill, "results differ in slot 1"),
        (FailingTill, Till, "results differ in slot 1"),
        (Till, SkimmingTill, "cents differ in slots 0 to 2"),
    ],
)
def test_any_difference_is_refused_and_the_old_code_starts_again(bench, old, new, cause):
    node = stopped_after(bench, old, OTHER, PAY, OTHER)
    before = node.record
    with pytest.raises(ChangedReplayError, match=cause):
        node.start(new)
    assert node.record == before
    node.start(old)
    assert node.replay.difference is None


def test_unchanged_code_that_reads_the_date_is_refused(bench, monkeypatch):
    node = stopped_after(bench, DatedTill, PAY)
    monkeypatch.setitem(WORLD, "day", 1)
    with pytest.raises(ChangedReplayError, match="accept_changed_replay = true"):
        node.start(DatedTill)


def test_an_accepted_difference_covers_all_its_slots(bench):
    node = stopped_after(bench, Till, OTHER, PAY, PAY, OTHER)
    node.start(RewordedTill, accepts_changes=True)
    assert node.replay.difference == Difference(1, 2, in_results=True, commands=("pay",))


def test_another_state_may_come_from_any_replayed_slot(bench):
    node = bench.start("A", Till)
    bench.call(PAY)
    node.take_snapshot()
    bench.call(OTHER, PAY, OTHER)
    with pytest.raises(ChangedReplayError, match="slots 1 to 3"):
        bench.start("A", SkimmingTill)


@pytest.mark.parametrize(
    ("old", "new"), [(QuietTill, MailingTill), (MailingTill, QuietTill), (Till, MailingTill)]
)
def test_other_jobs_are_refused_even_without_a_sample(bench, old, new):
    node = killed_after(bench, with_active_objects(old), OTHER, PAY)
    with pytest.raises(ChangedReplayError, match=rf"{OBJECTS} differ in slot 1"):
        node.start(with_active_objects(new))


@pytest.mark.parametrize("edit", TYPE_EDITS)
def test_another_meaning_of_stored_data_is_refused(bench, edit):
    old, new = TYPE_EDITS[edit]
    node = stopped_after(bench, old, PUT)
    with pytest.raises(ChangedReplayError):
        node.start(new)


def test_the_first_other_result_locates_another_state(bench):
    node = stopped_after(bench, Till, OTHER, PAY, PAY, OTHER)
    node.start(FailingTill, accepts_changes=True)
    assert node.replay.difference == Difference(1, 3, True, ("pay",), ("cents",))


def test_jobs_that_an_older_release_has_not_recorded_are_no_difference(bench):
    node = killed_after(bench, with_active_objects(MailingTill), PAY)
    record = node.record
    node.file = b""
    node.save(FirstRun(replace(record.code, effects=None), Page(record.page.results)), list)
    node.start(with_active_objects(MailingTill))
    assert node.replay.difference is None


@pytest.mark.parametrize("new", [TYPE_EDITS["enum"][0], Bank], ids=["same", "removed"])
def test_a_meaning_that_has_not_changed_is_no_difference(bench, new):
    node = stopped_after(bench, TYPE_EDITS["enum"][0], PUT)
    node.start(type("Edited", (Reworded, new), {}))
    assert node.replay.difference is None


def test_removed_timers_that_still_fire_are_reported_until_that_is_acknowledged(bench):
    node = bench.start("A", with_active_objects(RemindingBank))
    bench.call(Reminding.remind.call(99))
    node.take_snapshot()
    bench.start("AA", with_active_objects(UnremindingBank), accepts_changes=True)
    assert "timers (removed" in str(node.replay.difference)
    bench.acknowledge()
    node.take_snapshot()
    bench.start("A", with_active_objects(type("Edited", (Reworded, UnremindingBank), {})))
    assert node.replay.difference is None


# A replay that may still be refused.


def test_a_replay_is_unchecked_until_its_last_recorded_entry(bench):
    node = stopped_after(bench, Till, PAY, PAY)
    node.start(Till, known_below=1)
    assert node.doubts == {Doubt.UNCHECKED}
    node.catch_up()
    assert node.doubts == set()


def test_a_replay_that_cannot_be_refused_is_not_in_doubt(bench):
    node = stopped_after(bench, Till, PAY, PAY)
    node.start(SkimmingTill, known_below=1, accepts_changes=True)
    assert node.doubts == set()


def test_a_difference_after_the_start_stops_the_node_and_leaves_the_record(bench):
    node = stopped_after(bench, Till, PAY, PAY)
    before = node.record
    node.start(SkimmingTill, known_below=1)
    bench.wait()
    with pytest.raises(ChangedReplayError):
        node.catch_up()
    assert node.record == before


@pytest.mark.parametrize("known_below", [1, 2])
def test_a_database_commits_nothing_of_a_replay_that_is_refused(bench, known_below):
    def replay():
        node.start(SkimmingBook, known_below=known_below)
        bench.wait()
        node.catch_up()

    node = stopped_after(bench, Book, PAY, PAY)
    shutil.rmtree(bench.root / "A")  # as if a power cut had undone its commits
    with pytest.raises(ChangedReplayError):
        replay()
    if node.monitor is not None:
        node.kill()
    node.start(Book)
    assert node.replica.machine.total() == 10


def test_a_database_that_has_run_nothing_again_may_commit(bench):
    node = stopped_after(bench, Book, PAY, PAY)
    node.start(Book, known_below=1)
    assert node.replay.trust.may.commit


# Resolving a difference.


@pytest.mark.parametrize("edited", [SkimmingTill, RewordedTill, FailingTill])
def test_the_first_results_and_state_stay_on_record_while_they_differ(bench, edited):
    node = stopped_after(bench, Till, PAY)
    bench.start("AA", edited, accepts_changes=True)
    assert node.replay.difference
    bench.start("A", Till)
    assert (node.replay.difference, node.doubts) == (None, set())


@pytest.mark.parametrize(("edited", "may_record"), [(RewordedTill, True), (FailingTill, False)])
def test_new_samples_are_recorded_if_only_results_differ(bench, edited, may_record):
    node = stopped_after(bench, Till, PAY)
    node.start(edited, accepts_changes=True)
    assert node.replay.may_record_state == may_record


def test_no_sample_is_recorded_after_other_results_until_the_state_was_compared(bench):
    node = killed_after(bench, Till, PAY)
    node.start(RewordedTill, accepts_changes=True)
    node.stop()
    assert node.record.page.state is None


@pytest.mark.parametrize("end", ["stop", "kill"])
@pytest.mark.parametrize("edited", [SkimmingTill, FailingTill, MailingTill])
def test_an_acknowledged_replay_counts_as_the_first_run(bench, edited, end):
    node = stopped_after(bench, with_active_objects(QuietTill), PAY)
    node.start(with_active_objects(edited), accepts_changes=True)
    bench.acknowledge()
    bench.wait(0.5)
    getattr(node, end)()
    node.start(with_active_objects(edited))
    assert (node.replay.difference, node.doubts) == (None, set())
    with pytest.raises(ChangedReplayError):
        bench.start("A", with_active_objects(QuietTill))


def test_a_replayed_acknowledgment_without_a_record_does_not_cover_a_new_difference(bench):
    node = bench.start("A", Till)
    bench.call(PAY)
    bench.wait(0.5)
    bench.acknowledge()
    node.kill()
    node.start(RewordedTill, accepts_changes=True)
    assert node.replay.difference


def test_a_replay_in_progress_keeps_the_sample_of_the_first_run(bench):
    node = stopped_after(bench, Till, PAY, PAY)
    node.start(Till, known_below=1)
    node.stop()
    assert node.record.page.state.applied_below == 2


@pytest.mark.parametrize(("has_snapshot", "remains"), [(True, True), (False, False)])
def test_going_back_ends_a_difference_unless_a_snapshot_covers_it(bench, has_snapshot, remains):
    node = stopped_after(bench, Till, PAY)
    node.start(RewordedTill, accepts_changes=True)
    if has_snapshot:
        node.take_snapshot()
    bench.start("A", Till)
    assert (node.replay.difference is not None) == remains


def with_changed_rows(bench, monkeypatch):
    """Return a node that has lost its database, and rebuilt it on a later day."""
    node = stopped_after(bench, DatedBook, PAY)
    shutil.rmtree(bench.root / node.node_id)
    monkeypatch.setitem(WORLD, "day", 1)
    node.start(DatedBook, accepts_changes=True)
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
        node.start(DatedBook, accepts_changes=True)
        assert node.replay.difference.attributes == (DATABASE,)


def test_an_acknowledgment_ends_a_report_of_changed_rows(bench, monkeypatch):
    node = with_changed_rows(bench, monkeypatch)
    bench.call(OTHER)
    bench.start("A", DatedBook, accepts_changes=True)
    bench.acknowledge()
    bench.start("A", DatedBook, accepts_changes=True)
    assert node.replay.difference is None


def test_a_correct_rebuild_ends_a_report_of_changed_rows(bench, monkeypatch):
    node = with_changed_rows(bench, monkeypatch)
    bench.call(OTHER)
    bench.start("A", DatedBook, accepts_changes=True)
    node.stop()
    shutil.rmtree(bench.root / "A")
    monkeypatch.setitem(WORLD, "day", 0)
    node.start(DatedBook, accepts_changes=True)
    assert node.replay.difference is None


# Large states.


def test_a_large_state_is_compared_with_the_sample_of_the_last_stop(bench):
    node = bench.start("A", Till)
    bench.call(PAY)
    node.replay.record_stop_state(Sample(1, checksums_of(node.replica.machine)))
    bench.wait(0.5)
    node.kill()
    node.start(SkimmingTill)
    with pytest.raises(ChangedReplayError):
        node.replay.check_stop_state(checksums_of(node.replica.machine))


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
    node.start(Accounts, accepts_loss=True)
    assert node.replay.difference == Difference(0, 0, in_results=True, commands=("put",))
    assert not node.replay.may_record_state


def test_an_accepted_loss_excuses_the_state_that_follows_from_it(bench):
    node = stopped_after(bench, Bank, PUT)
    node.start(Accounts, accepts_loss=True)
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
