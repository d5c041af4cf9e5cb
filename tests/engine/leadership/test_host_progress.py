"""If no member is healthier, a sick leader resigns only when its commands are stuck."""

from engine.service_cluster import TIMING, Cluster, add
from paxos._engine.events import HostFailed
from paxos._engine.leadership.host_health import STALL_TIMEOUTS
from paxos.log.messages import AcceptIn

STALL_SECONDS = int(STALL_TIMEOUTS * TIMING.window)


def seconds_in_office(*, writes, commits):
    """Let all hosts fail each second, while any new command of the leader is still open."""
    cluster = Cluster().elect()
    for second in range(2 * STALL_SECONDS):
        cluster.lost = (AcceptIn,)
        if writes:
            cluster.send("A", add(second))
        for name in "CBA":
            cluster.give(name, HostFailed("too many open files"))
        if commits:
            cluster.lost = ()
        cluster.run(1)
        if not cluster["A"].leads:
            return second
    return None


def test_a_sick_leader_that_keeps_committing_stays():
    assert seconds_in_office(writes=True, commits=True) is None


def test_a_sick_leader_without_work_stays():
    assert seconds_in_office(writes=False, commits=False) is None


def test_a_sick_leader_that_cannot_commit_resigns():
    assert STALL_SECONDS <= seconds_in_office(writes=True, commits=False) <= STALL_SECONDS + 5
