"""Commands that 0.5.0 applied, and that the check of heaps fails, are never lost silently."""

from pathlib import Path

import pytest

from paxos._history.heap_checks import AmbiguousCommandError
from paxos.log import Commands
from paxos.objects import with_objects
from paxos.state_machine import ActivateVersion, ClientRequest, Replica, encode_request
from paxos.state_machine._calls.sessions import MAX_POSITION
from paxos.state_machine._types.versions import BOOTSTRAP, version_of
from paxos.store import open_log_store
from replay.machines import WRITES, Sloppy
from replay.player import serve

JOBS = [["add", "ship", 2000], ["add", "bill", 1000], ["run"]]
WARNING = "may have lost acknowledged commands"
INVALID_PUSH = Sloppy.push.call("pairs", "whole float", "return")


def is_reported(make, version, *calls):
    replica = Replica(make)
    requests = [ActivateVersion(version, 0), *(ClientRequest(None, 0, 0, c.payload) for c in calls)]
    replica.apply(0, Commands(tuple(map(encode_request, requests))))
    return any(isinstance(error, AmbiguousCommandError) for error in replica.mistakes)


def finished(cluster_file):
    (jobs,) = serve(cluster_file, "Schedule", [["finished"]])
    return jobs


@pytest.mark.parametrize("make", [Sloppy, with_objects(Sloppy)])
@pytest.mark.parametrize("ending", ["return", "refuse", "fail"])
@pytest.mark.parametrize("heap", ["pairs", "records", "nested", "long"])
def test_each_change_that_the_check_undoes_is_reported(make, heap, ending):
    valid = Sloppy.push.call(heap, "small", "return")
    assert is_reported(make, 1, valid, Sloppy.push.call(heap, "whole float", ending))


@pytest.mark.parametrize(
    "version", [version_of(4, 1), version_of(5, 1), BOOTSTRAP + 5 * MAX_POSITION]
)
def test_nothing_is_ambiguous_if_the_log_records_whether_to_check(version):
    assert not is_reported(with_objects(Sloppy), version, INVALID_PUSH)


def test_other_failures_are_not_disputed():
    assert not is_reported(Sloppy, 1, Sloppy.push.call("pairs", "small", "fail"))


def test_later_mistakes_do_not_push_out_the_report(monkeypatch):
    monkeypatch.setattr("paxos.state_machine._replica.executor.MAX_MISTAKES", 2)
    others = [Sloppy.write.call([(place, "none")], "fail") for place in WRITES]
    assert is_reported(Sloppy, 1, INVALID_PUSH, *others)


@pytest.mark.long
class TestDataDirectories:
    @pytest.mark.parametrize("release", ["0.4.0", "0.5.0"])
    @pytest.mark.parametrize("calls", [JOBS, [*JOBS, None]], ids=["no objects", "objects"])
    def test_a_repair_lasts(self, in_release, cluster_file, release, calls, caplog):
        in_release(release, "serve", cluster_file, "Schedule", calls)
        assert finished(cluster_file) == finished(cluster_file) == ["bill", "ship"]
        assert WARNING not in caplog.text

    def test_a_repair_leaves_no_entry_for_a_new_member_to_replay(self, in_release, cluster_file):
        in_release("0.5.0", "serve", cluster_file, "Schedule", JOBS)
        finished(cluster_file)
        with open_log_store(Path(cluster_file).with_name("shop-A")) as store:
            assert store.first_kept == store.snapshot.chosen_below

    def test_what_0_6_has_served_stays_with_a_warning(self, in_release, cluster_file, caplog):
        in_release("0.5.0", "serve", cluster_file, "Schedule", [*JOBS, None])
        assert in_release("0.6.0", "serve", cluster_file, "Schedule", [["finished"]]) == [[]]
        assert finished(cluster_file) == []
        assert WARNING in caplog.text

    def test_a_log_that_0_6_created_needs_no_warning(self, in_release, cluster_file, caplog):
        in_release("0.6.0", "serve", cluster_file, "Schedule", JOBS)
        assert finished(cluster_file) == []
        assert WARNING not in caplog.text

    def test_a_value_that_no_snapshot_can_hold_is_named(self, in_release, cluster_file, caplog):
        in_release("0.5.0", "serve", cluster_file, "Schedule", JOBS[:2])
        finished(cluster_file)
        assert WARNING in caplog.text
        assert "Widen its annotation" in caplog.text
