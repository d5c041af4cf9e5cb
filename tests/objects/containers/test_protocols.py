"""Python's operators on shared objects, and the meanings of None."""

import copy
import operator
from typing import Annotated, Any, Literal

import pytest
from msgspec import Meta

from paxos import MisuseError
from paxos.objects import DecodeError
from paxos.testing import LocalCluster

WITH_NONE = Literal["ann", None]  # noqa: PYI061 - this spelling is tested

REFUSED = [
    bool,
    len,
    int,
    reversed,
    lambda it: it[0],
    lambda it: operator.setitem(it, "a", 1),
    lambda it: operator.delitem(it, "a"),
    lambda it: operator.iadd(it, 1),
    lambda it: it > 0,
    lambda it: {1} & it,
    *(lambda it, plain=plain: it == plain for plain in (0, {}, set(), [])),
    lambda it: operator.ne({}, it),
]


@pytest.fixture(scope="module")
def local():
    with LocalCluster(nodes="A", seed=1) as cluster:
        yield cluster


def containers(cluster):
    return {
        "dict": cluster.dict[str, int]("a"),
        "set": cluster.set[str]("b"),
        "queue": cluster.queue[str]("c"),
        "counter": cluster.counter("d"),
    }


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("kind", ["dict", "set", "queue", "counter"])
def test_an_operator_is_refused_with_the_name_of_a_method(local, kind, is_async):
    shared = containers(local.async_cluster if is_async else local)[kind]
    refused = [*REFUSED, dict] if kind == "dict" else [*REFUSED]
    if is_async or kind in {"queue", "counter"}:
        refused += [list, lambda it: "a" in it]
    for use in refused:
        with pytest.raises(TypeError, match="call its method") as caught:
            use(shared)
        assert hasattr(shared, str(caught.value).split("`")[-2])


def test_shared_objects_can_be_kept_in_collections(local):
    shared = list(containers(local).values())
    assert [shared.index(each) for each in dict.fromkeys(shared)] == [0, 1, 2, 3]


@pytest.mark.parametrize(
    "declared", [str | None, WITH_NONE, Annotated[str | None, Meta(title="x")]]
)
def test_none_is_refused_where_the_type_allows_it_as_a_value(local, declared):
    seats = local.dict[str, declared](str(declared))
    seats.set("12A", "ann")
    with pytest.raises(MisuseError, match="None could mean"):
        seats.compare_and_set("12A", "ann", None)
    with pytest.raises(MisuseError, match="None could mean"):
        seats.compare_and_set("12B", None, "ann")
    assert seats.wait_for_change({"12A": None}) == {"12A": "ann"}
    seats.set("12A", None)
    with pytest.raises(MisuseError, match="None could mean"):
        seats.wait_for_change({"12A": None})


def test_in_an_untyped_dict_none_is_refused_for_a_key_that_holds_it(local):
    seats = local.dict[str, Any]("untyped")
    seats.set("12A", None)
    with pytest.raises(MisuseError, match="None could mean"):
        seats.compare_and_set("12A", None, "ann")
    assert seats.compare_and_set("12B", None, "ann")


def test_a_watch_tells_a_removal_from_the_value_none(local):
    seats = local.dict[str, str | None]("watched")
    seats.set("12A", None)
    changes = seats.watch()
    assert not next(changes).is_removed
    seats.pop("12A")
    assert next(changes).is_removed


def test_the_error_for_an_item_of_a_set_does_not_quote_it(local):
    local.set[str]("tokens").add("private-4711")
    with pytest.raises(DecodeError) as caught:
        local.set[Annotated[str, Meta(max_length=3)]]("tokens").copy()
    assert "private" not in str(caught.value)
    assert caught.value.key == "private-4711"


def test_a_mirror_cannot_be_pickled_or_copied(local):
    with pytest.raises(MisuseError, match="pass its dict"):
        copy.deepcopy(local.dict[str, int]("a").mirror())


@pytest.mark.parametrize("is_async", [False, True])
def test_locks_and_elections_have_no_truth_value(local, is_async):
    cluster = local.async_cluster if is_async else local
    locks = [cluster.lock("a"), cluster.semaphore("b", limit=2), cluster.rwlock("c")]
    for shared in (*locks, cluster.election("d")):
        with pytest.raises(TypeError, match="no truth value"):
            bool(shared)
