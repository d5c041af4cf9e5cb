"""When a leader hands over because its host fails, or because a peer cannot connect to it."""

from dataclasses import replace

import pytest

from engine.service_cluster import TIMING, Cluster, _Host, add
from paxos import Envelope
from paxos._engine.events import CodeJob, HostFailed, Outputs, ReportedUnreachable, StepDown
from paxos._engine.leadership.host_health import (
    CLIENT_TIME,
    GRACE_RESET_TIME,
    MIN_GRACE,
    RECOVERY_TIME,
    RESIGNATION_TIMEOUTS,
    STALL_TIMEOUTS,
    TRANSFER_TIMEOUTS,
    WARNING_INTERVAL,
    HostHealth,
)
from paxos._engine.leadership.leader_transfer import LeaderTransfer
from paxos._engine.log_service import HUNG_READ_TIMEOUTS
from paxos._engine.pacing.timeouts import stretched
from paxos.heartbeat import NEVER
from paxos.log import LogMachine
from paxos.log.messages import AcceptIn, TakeOver
from paxos.timing import Timing

FAILURE = HostFailed("too many open files")
SHORT_TIMING = Timing(interval=0.1, window=0.25)
STALL = int(STALL_TIMEOUTS * TIMING.window)


def leader_of(cluster):
    (leader,) = [name for name in cluster.services if cluster[name].leads]
    return leader


def requests_to_take_over(cluster):
    envelopes = [event for event in cluster.sent if isinstance(event, Envelope)]
    return [each.recipient for each in envelopes if isinstance(each.message, TakeOver)]


def seconds_until_hand_over(cluster):
    """Let the host of A fail each second. Once B has taken over, make A the leader again."""
    for second in range(100):
        cluster.give("A", FAILURE)
        if not cluster["A"].leads:
            cluster.run(RECOVERY_TIME + 1)
            cluster.give("B", StepDown())
            assert cluster["A"].leads
            return second
        cluster.run(1.001)
    return None


class Leader:
    """The health of a leader whose requests are all lost, and that commits nothing."""

    def __init__(self, timing=TIMING, disk_lag=0.0):
        node = Cluster(timing=timing).elect()["A"].node
        node = replace(node, heartbeats=replace(node.heartbeats, disk_lag=disk_lag))
        self.machine = LogMachine(node, 0.0)
        self.out = Outputs()
        self.health = HostHealth(self.machine, LeaderTransfer(self.machine, "BC"), self.out)

    def fail(self, times, *, leads=True, has_work=False):
        """Return the times at which it has asked a member to take over."""
        asked = []
        for now in times:
            self.health.record_failure("no memory", now, leads=leads, has_work=has_work)
            asked += [now for _ in self.machine.ready().send]
        return asked

    def report(self, times, node_id="C", last_client_at=-NEVER):
        """Return when it has asked whom to take over."""
        asked = {}
        for now in times:
            self.health.record_unreachable(ReportedUnreachable(node_id, last_client_at), now)
            for request in self.machine.ready().send:
                asked[now] = request.recipient
        return asked


# A host that fails.


def test_a_leader_tolerates_failures_for_a_moment():
    assert Leader().fail([0, 0.5 * MIN_GRACE, 0.9 * MIN_GRACE, MIN_GRACE]) == [MIN_GRACE]


@pytest.mark.parametrize(("gap", "asks"), [(0.9 * RECOVERY_TIME, True), (RECOVERY_TIME, False)])
def test_failures_add_up_only_if_the_host_has_not_recovered_in_between(gap, asks):
    assert bool(Leader().fail([0, gap, 2 * gap])) == asks


def test_each_member_gets_some_election_timeouts_to_take_over():
    turn = TRANSFER_TIMEOUTS * TIMING.window
    assert Leader().fail(range(15)) == [1, 1 + turn, 1 + 2 * turn]


def test_a_sick_follower_asks_nobody_to_take_over():
    assert Leader().fail(range(10), leads=False) == []


def test_the_grace_period_doubles_with_each_term_up_to_a_minute():
    cluster = Cluster("AB").elect()
    assert [seconds_until_hand_over(cluster) for _ in range(8)] == [1, 2, 4, 8, 16, 32, 60, 60]


def test_the_grace_period_doubles_only_once_in_a_term():
    leader = Leader()
    assert len(leader.fail(range(15))) == 3
    assert leader.fail(range(100, 105)) == [100 + 2 * MIN_GRACE]


@pytest.mark.parametrize(("pause", "grace"), [(GRACE_RESET_TIME - 1, 2), (GRACE_RESET_TIME, 1)])
def test_earlier_terms_are_forgotten_after_a_long_healthy_time(pause, grace):
    leader = Leader()
    leader.fail([0, 1])
    start = 1 + int(pause)
    assert leader.fail(range(start, start + 5)) == [start + grace]


@pytest.mark.parametrize(
    ("age", "leader"), [(0, "A"), (0.9 * RECOVERY_TIME, "A"), (1.1 * RECOVERY_TIME, "B")]
)
def test_a_member_takes_over_only_once_it_has_recovered(age, leader):
    cluster = Cluster("AB").elect()
    cluster.give("B", FAILURE)
    cluster.run(age)
    cluster.give("A", StepDown())
    assert requests_to_take_over(cluster) == ["B"]
    assert leader_of(cluster) == leader


def test_a_sick_member_is_still_elected_if_the_leader_is_gone():
    cluster = Cluster().elect()
    cluster.disconnect("A")
    for _ in range(10):
        for name in "BC":
            cluster.give(name, FAILURE)
        cluster.run(1)
    assert cluster["B"].leads or cluster["C"].leads


@pytest.mark.parametrize("leads", [True, False])
def test_a_lasting_failure_is_logged_once_a_minute(leads):
    leader = Leader()
    counts = []
    for times in [0], range(1, int(WARNING_INTERVAL) + 1), [WARNING_INTERVAL + 1]:
        leader.fail(times, leads=leads)
        counts.append(len(leader.out.notes))
    assert counts == [0, 1, 2]
    assert "no memory" in str(leader.out.notes[0].error)


# A sick leader that is stuck.


def second_of_resignation(leader, times, **options):
    for now in times:
        leader.fail([now], has_work=True, **options)
        if leader.health.has_resigned(now):
            return now
    return None


@pytest.mark.parametrize("disk_lag", [0, 7])
def test_a_slow_disk_gets_more_time_to_commit(disk_lag):
    leader = Leader(disk_lag=disk_lag)
    leader.fail([0])
    assert second_of_resignation(leader, range(1, 100)) == 1 + STALL + disk_lag


def test_a_follower_never_resigns():
    assert second_of_resignation(Leader(), range(2 * STALL), leads=False) is None


@pytest.mark.parametrize("interruption", ["no work", "no failure"])
def test_a_stall_is_measured_again_after_an_interruption(interruption):
    leader = Leader()
    leader.fail(range(STALL - 1), has_work=True)
    if interruption == "no work":
        leader.fail(range(STALL - 1, STALL + 5))
    assert second_of_resignation(leader, range(STALL + 5, 100)) == 2 * STALL + 5


def test_a_resignation_ends():
    leader = Leader()
    end = second_of_resignation(leader, range(100)) + RESIGNATION_TIMEOUTS * TIMING.window
    assert leader.health.has_resigned(end - 0.1)
    assert not leader.health.has_resigned(end)


@pytest.mark.parametrize(("hangs", "has_work"), [(True, True), (True, False), (False, True)])
def test_a_leader_gives_up_only_if_a_hung_read_may_block_its_work(monkeypatch, hangs, has_work):
    cluster = Cluster().elect()
    cluster.silent = {"C"}
    for sequence in range(10):
        cluster.call("A", add(sequence))
    if hangs:
        work = _Host.work
        monkeypatch.setattr(
            _Host, "work", lambda host, job: isinstance(job, CodeJob) and work(host, job)
        )
    cluster.silent = set()
    cluster.lost = (AcceptIn,)
    if has_work:
        cluster.send("A", add(10))
    cluster.run(HUNG_READ_TIMEOUTS * TIMING.window)
    assert cluster["A"].leads
    cluster.run(3 * TIMING.window)
    assert cluster["A"].leads != (hangs and has_work)


# A leader that gets no new connections.


@pytest.mark.parametrize("reporter", "BC")
def test_the_member_that_cannot_connect_takes_over(reporter):
    cluster = Cluster().elect()
    cluster.give("A", ReportedUnreachable(reporter, -NEVER))
    assert leader_of(cluster) == reporter


@pytest.mark.parametrize("event", [ReportedUnreachable("C", -NEVER), StepDown()], ids=repr)
def test_a_request_that_reaches_a_follower_does_not_delay_its_next_hand_over(event):
    cluster = Cluster().elect()
    cluster.give("B", event)
    cluster.give("A", ReportedUnreachable("B", -NEVER))
    cluster.give("B", ReportedUnreachable("C", -NEVER))
    assert requests_to_take_over(cluster) == ["B", "C"]


@pytest.mark.parametrize("timing", [SHORT_TIMING, TIMING], ids=["short window", "long window"])
def test_a_report_is_ignored_while_new_clients_arrive(timing):
    end = 100 + stretched(CLIENT_TIME, timing)
    assert Leader(timing).report([100, end - 0.1, end], last_client_at=100) == {end: "C"}


def test_the_report_of_a_node_that_is_no_member_changes_nothing():
    leader = Leader()
    assert leader.report([0], node_id="D") == {}
    assert leader.out.notes == []
    assert leader.report([0]) == {0: "C"}


def test_reports_are_followed_ever_less_often_down_to_once_a_minute():
    asked = Leader(SHORT_TIMING).report(range(200))
    assert [*asked] == [0, 1, 3, 7, 15, 31, 63, 123, 183]


def test_earlier_reports_are_forgotten_after_a_long_time():
    leader = Leader(SHORT_TIMING)
    leader.report(range(8))
    start = 15 + int(GRACE_RESET_TIME)
    assert [*leader.report(range(start, start + 4))] == [start, start + 1, start + 3]


def test_the_warning_names_the_member_that_cannot_connect():
    leader = Leader()
    leader.report([0])
    (note,) = leader.out.notes
    assert "C cannot connect" in note.text
