"""How long a node waits for its disk: longer if it is slow each time than if it hangs once."""

from paxos import Heartbeats, Quorums, Timing
from paxos.heartbeat import MAX_LAG

WINDOW = 1.0
MOST = MAX_LAG * WINDOW


def after(*persists: float) -> float:
    """How much longer than a window a node waits after persists that took so long."""
    timing = Timing(interval=0.1, window=WINDOW)
    beats = Heartbeats.begin("A", Quorums.majority("ABC"), timing, 0.0)
    for seconds in persists:
        beats = beats.persist_began(100.0).persist_ended(100.0 + seconds)
    return round(beats.disk_lag, 6)


def test_a_quick_disk_gets_no_more_time() -> None:
    assert after(0.5, 1.0, 0.9) == 0.0


def test_a_slow_persist_gives_the_next_ones_three_times_as_long() -> None:
    assert after(2.0) == 6.0
    assert after(2.0, 1.5) == 5.4  # it falls slowly, because disks are slow by turns


def test_a_disk_that_hung_once_counts_as_hung_soon_if_it_hangs_again() -> None:
    assert after(600.0) == MOST
    assert after(600.0, 0.1) == 0.9 * MOST


def test_a_disk_that_is_slow_each_time_gets_as_long_as_it_needs() -> None:
    assert after(*[50.0] * 4) == 150.0


def test_one_quick_persist_ends_such_a_long_wait() -> None:
    assert after(*[50.0] * 4, 0.1) == 0.9 * MOST


def test_a_challenge_outlasts_four_slow_persists_in_a_row() -> None:
    beats = Heartbeats.begin("A", Quorums.majority("ABC"), Timing(interval=0.1, window=WINDOW), 0.0)
    slow = beats.persist_began(100.0).persist_ended(103.0)
    assert slow.challenge(103.0).heartbeats.waits_until > 103.0 + 4 * 3.0
