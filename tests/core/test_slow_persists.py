"""How long a node waits for its disk: longer if it is slow each time than if it hangs once."""

from paxos import Quorums, Timing
from paxos.heartbeat import Heartbeats
from paxos.timing import MAX_LAG

WINDOW = 1.0
MOST = MAX_LAG * WINDOW


def after(*persists: float) -> float:
    """How much longer than a window a node waits after persists that took so long."""
    timing = Timing(interval=0.1, window=WINDOW)
    beats = Heartbeats.begin("A", Quorums.majority("ABC"), timing, 0.0)
    for seconds in persists:
        beats = beats.persist_began(100.0).persist_ended(100.0 + seconds)
    return round(beats.disk_lag, 6)


def test_a_fast_disk_gets_no_extended_deadline() -> None:
    assert after(0.5, 1.0, 0.9) == 0.0


def test_a_slow_persist_extends_the_deadline_to_three_times_its_duration() -> None:
    assert after(2.0) == 6.0
    assert after(2.0, 1.5) == 5.4  # it falls slowly, because disks are slow by turns


def test_a_second_disk_hang_is_detected_quickly() -> None:
    assert after(600.0) == MOST
    assert after(600.0, 0.1) == 0.9 * MOST


def test_a_consistently_slow_disk_gets_as_long_as_it_needs() -> None:
    assert after(*[50.0] * 4) == 150.0


def test_one_fast_persist_resets_the_extended_deadline() -> None:
    assert after(*[50.0] * 4, 0.1) == 0.9 * MOST


def test_a_campaign_outlasts_four_slow_persists_in_a_row() -> None:
    beats = Heartbeats.begin("A", Quorums.majority("ABC"), Timing(interval=0.1, window=WINDOW), 0.0)
    slow = beats.persist_began(100.0).persist_ended(103.0)
    assert slow.challenge(103.0).heartbeats.waits_until > 103.0 + 4 * 3.0
