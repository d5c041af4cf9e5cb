"""`DelayWindow`, in front of a bottleneck with a fixed rate and round trip."""

import pytest

from paxos._engine.pacing.delay_window import LATENCY_DECAY, REVIEW_INTERVAL, DelayWindow

TARGET = 0.1
MINIMUM = 1000
INITIAL = 8000
LARGE = 100_000


def new_window():
    return DelayWindow(target=TARGET, minimum=MINIMUM, initial=INITIAL)


def saturate(window, rate, round_trip, now=0.0):
    """Fill the window 40 times. Return the time, and the latency of the last round."""
    for _ in range(40):
        load = int(window.size(now))
        latency = round_trip + load / rate
        now += latency
        window.observe(load, latency, now)
    return now, latency


@pytest.mark.parametrize("rate", [1e5, 1e6, 1e9])
@pytest.mark.parametrize("round_trip", [0.001, 0.05, 0.4])
def test_a_full_window_takes_the_allowed_latency(rate, round_trip):
    window = new_window()
    window.observe(0, round_trip, 0.0)
    _, latency = saturate(window, rate, round_trip)
    assert latency == pytest.approx(2 * round_trip + TARGET, rel=0.05)


def test_a_window_at_most_doubles_with_each_measurement():
    window = new_window()
    window.observe(INITIAL, 1e-6, 0.0)
    assert window.size(0.0) == 2 * INITIAL


def test_a_window_that_is_not_filled_does_not_grow():
    window = new_window()
    for now in range(100):
        window.observe(100, 0.001, now / 100)
    assert window.size(1.0) == INITIAL


def test_an_idle_window_returns_to_its_initial_size():
    window = new_window()
    window.observe(0, 0.001, 0.0)
    now, _ = saturate(window, 1e9, 0.001)
    assert window.size(now + 2 * REVIEW_INTERVAL) == INITIAL


def test_a_window_recovers_after_the_path_has_become_longer():
    window = new_window()
    window.observe(0, 0.001, 0.0)
    now, _ = saturate(window, 1e6, 0.4)
    assert window.size(now) > 0.4 * 1e6


def test_refusals_of_one_burst_halve_the_window_once():
    window = new_window()
    window.halve(INITIAL)
    window.halve(INITIAL)
    assert window.size(0.0) == INITIAL / 2


@pytest.mark.parametrize(
    ("load", "latency", "size"),
    [
        (INITIAL, 0.4 * TARGET, 2 * INITIAL),
        (INITIAL, 0.8 * TARGET, 1.25 * INITIAL),
        (INITIAL, 4 * TARGET, INITIAL / 4),
        (INITIAL, 100 * TARGET, MINIMUM),
        (INITIAL // 2, 0.8 * TARGET, INITIAL),
        (INITIAL * 4, 2 * TARGET, INITIAL),
    ],
    ids=["fast", "near the limit", "slow", "very slow", "half full", "overfull and slow"],
)
def test_one_measurement_moves_the_window_toward_the_load_that_fits(load, latency, size):
    window = new_window()
    window.observe(0, 0.0, 0.0)
    window.observe(load, latency, 0.0)
    assert window.size(0.0) == pytest.approx(size)


def test_a_window_shrinks_to_twice_the_load_that_it_has_recently_carried():
    window = new_window()
    window.observe(10 * INITIAL, 0.0, 10.0)
    assert window.size(10.0) == 20 * INITIAL
    window.observe(3 * INITIAL, 0.0, 11.0)
    window.observe(INITIAL, 0.0, 11.0)
    assert window.size(11.0) == 20 * INITIAL
    assert window.size(10.0 + REVIEW_INTERVAL) == 6 * INITIAL


def test_the_latency_rises_at_once_and_falls_gradually():
    window = new_window()
    assert window.latency == 0
    window.observe(INITIAL, 0.5, 0.0)
    assert window.latency == 0.5
    window.observe(INITIAL, 0.0, 0.0)
    assert window.latency == 0.5 * LATENCY_DECAY


@pytest.mark.parametrize(
    ("measurements", "cost", "ahead", "expected"),
    [
        pytest.param([], LARGE, LARGE, 0.0, id="unmeasured"),
        pytest.param([(0, 0.0), (LARGE, 1.0)], LARGE, LARGE, 2.0, id="one measured"),
        pytest.param([(0, 0.0), (2 * LARGE, 1.0)], LARGE, LARGE, 1.0, id="two measured"),
        pytest.param([(0, 0.0), (LARGE, 1.0)], LARGE // 2, LARGE, 1.5, id="behind a larger one"),
        pytest.param([(0, 0.0), (LARGE, 1.0)], LARGE, LARGE // 10, 1.1, id="behind a smaller one"),
        pytest.param([(0, 0.4), (LARGE, 1.4)], LARGE, LARGE, 2.4, id="long round trip"),
        pytest.param([(0, 0.5), (2000, 0.52)], LARGE, LARGE, 0.54, id="jitter"),
        pytest.param([(0, 0.0), (2000, 1.5)], 2000, 2000, 1.5, id="stall"),
        pytest.param([(0, 0.0), (LARGE, 5.0)], LARGE, LARGE, 5.0, id="too slow to pipeline"),
        pytest.param(
            [(0, 0.0), (LARGE, 1.0), (0, 0.0)], LARGE, LARGE, 2 * LATENCY_DECAY, id="decayed"
        ),
    ],
)
def test_the_latency_of_a_request_behind_another(measurements, cost, ahead, expected):
    window = new_window()
    for load, latency in measurements:
        window.observe(load, latency, 0.0)
    assert window.pipelined_latency(cost, ahead) == pytest.approx(expected)
