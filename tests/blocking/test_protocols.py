"""Python's protocols and ambiguous arguments give the right answer, or an error."""

from uuid import UUID

import pytest

from paxos import MisuseError, blocking
from paxos.testing import LocalCluster


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(nodes="A") as cluster:
        yield cluster


def test_no_object_has_a_truth_value(cluster):
    methods = [
        (cluster.dict[str, int]("d"), "size"),
        (cluster.set[str]("s"), "size"),
        (cluster.queue[str]("q"), "size"),
        (cluster.counter("c"), "get"),
    ]
    for shared, method in methods:
        with pytest.raises(TypeError, match=f"`{method}`"):
            bool(shared)


def test_dict_does_not_split_the_keys(cluster):
    prices = cluster.dict[str, int]("prices")
    prices.set("US", 10)
    with pytest.raises(TypeError, match="`copy`"):
        dict(prices)


def test_in_finds_what_get_finds(cluster):
    key, other = str(UUID(int=7)), UUID(int=8)
    owners, seen = blocking.Dict[UUID, str | None](cluster, "owners"), cluster.set[UUID]("seen")
    owners.set(key, None)
    seen.add(key)
    assert (key in owners, other in owners) == (True, False)
    assert (key in seen, other in seen) == (True, False)


@pytest.mark.parametrize(("old", "new"), [("ann", None), (None, "bob")])
def test_compare_and_set_refuses_an_ambiguous_none(cluster, old, new):
    seats = blocking.Dict[str, str | None](cluster, "seats")
    seats.set("12A", "ann")
    with pytest.raises(MisuseError, match="a value or a missing key"):
        seats.compare_and_set("12A", old, new)
    assert seats.copy() == {"12A": "ann"}


@pytest.mark.parametrize("method", ["acquire", "contenders", "election"])
def test_no_lock_name_reaches_a_queue(cluster, method):
    with pytest.raises(MisuseError, match="must not start with"):
        getattr(cluster, method)("\0queue mail")
