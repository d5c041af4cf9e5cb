"""A program that gets many results one by one needs few requests, and sees no outdated result."""

from types import SimpleNamespace

import pytest
from celery import exceptions

from contrib.test_celery import WAIT, app
from paxos import blocking
from paxos.contrib.celery import _read_ahead

__all__ = ["app"]

pytestmark = pytest.mark.long


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    stopped = SimpleNamespace(now=0.0)
    monkeypatch.setattr(_read_ahead, "time", SimpleNamespace(monotonic=lambda: stopped.now))
    return stopped


@pytest.fixture
def polls(monkeypatch):
    """The number of keys in each long poll."""
    sizes = []
    wait = blocking.Dict.wait_for_change

    def record(self, seen, **options):
        sizes.append(len(seen))
        return wait(self, seen, **options)

    monkeypatch.setattr(blocking.Dict, "wait_for_change", record)
    return sizes


def finished(app, values):
    results = [app.send_task("task") for _ in values]
    for result, value in zip(results, values, strict=True):
        app.backend.mark_as_done(result.id, value)
    return results


def test_results_in_the_order_of_sending_share_their_requests(app, polls):
    assert [result.get(WAIT) for result in finished(app, range(31))] == list(range(31))
    assert polls == [1, 2, 4, 8, 16]


def test_nothing_is_read_ahead_in_another_order(app, polls):
    assert [result.get(WAIT) for result in finished(app, range(5))[::-1]] == [4, 3, 2, 1, 0]
    assert polls == [1] * 5


def test_large_results_are_not_read_ahead(app, polls):
    for result in finished(app, ["x" * 5000] * 4):
        result.get(WAIT)
    assert polls == [1] * 4


def test_large_results_after_small_ones_are_all_found(app):
    values = [*range(16), *["x" * 200_000] * 8]
    assert [result.get(WAIT) for result in finished(app, values)] == values


def test_a_failure_that_was_read_ahead_is_read_again(paxos_cluster, app):
    *first, last = finished(app, range(3))
    results = paxos_cluster.dict[str, bytes]("celery:results")
    key = app.backend.get_key_for_task(last.id)
    success = results.pop(key)
    app.backend.mark_as_failure(last.id, KeyError())
    for result in first:
        result.get(WAIT)
    results.set(key, success)
    assert last.get(WAIT) == 2


@pytest.mark.parametrize("who", ["this thread", "another process, a while ago"])
def test_a_forgotten_result_is_not_returned(paxos_cluster, app, clock, who):
    *first, last = finished(app, range(3))
    for result in first:
        result.get(WAIT)
    if who == "this thread":
        last.forget()
    else:
        paxos_cluster.dict[str, bytes]("celery:results").delete()
        clock.now += 1
    with pytest.raises(exceptions.TimeoutError):
        last.get(1.1)
