"""The tree, its snapshots and its index of watched paths, without any class."""

import os
import random

import pytest
from msgspec import msgpack

from paxos.codec._decision import MalformedError
from paxos.state_machine._tree.changes import DELETE, SET, SPLICE, differences
from paxos.state_machine._tree.nodes import MAX_DEPTH, join, size_of, split
from paxos.state_machine._tree.tree import Tree
from paxos.state_machine._tree.watches import WatchedPaths

SEED = int(os.environ.get("PAXOS_SEED", "0"))
A = msgpack.encode("a")


def random_value(r, depth=3):
    kind = r.randrange(3) if depth else 0
    if kind == 0:
        return r.randrange(4)
    items = [random_value(r, depth - 1) for _ in range(r.choice([0, 1, 3, 17]))]
    return items if kind == 1 else {r.randrange(20): item for item in items}


def tree_of(value, limit=512):
    return Tree({A: split(msgpack.encode(value), limit)})


def put(tree, *path):
    tree.apply(msgpack.encode([(SET, path, b"\x07")]))


@pytest.mark.parametrize("limit", [0, 10, 512])
def test_every_cut_joins_to_the_same_bytes(limit):
    r = random.Random(SEED)
    for _ in range(100):
        data = msgpack.encode(random_value(r))
        node = split(data, limit)
        assert (join(node), size_of(node)) == (data, len(data))


@pytest.mark.parametrize("limit", [0, 10])
def test_differences_turn_one_value_into_another(limit):
    r = random.Random(SEED)
    tree = tree_of(0)
    for _ in range(200):
        data = msgpack.encode(random_value(r, 2))
        tree.apply(msgpack.encode(list(differences(tree.root[A], split(data, limit), (A,)))))
        assert join(tree.root[A]) == data


def test_a_deep_value_is_not_cut_below_the_maximum_depth():
    node = split(b"\x91" * 200 + b"\x00", 0)
    for _ in range(MAX_DEPTH):
        (node,) = node
    assert type(node) is bytes


@pytest.mark.parametrize(
    "value",
    [
        list(range(200_000)),
        {str(n): "x" * 5000 for n in range(300)},
        {str(n): [n] * 300 for n in range(2000)},
        ["x" * (1 << 20), b"y" * 300_000, {"z": "z" * 70_000}],
    ],
    ids=["many items", "large items", "many branches", "long leaves"],
)
def test_a_snapshot_has_small_chunks_and_keeps_the_cuts(value):
    tree = tree_of(value)
    chunks = list(tree.snapshot())
    assert max(map(len, chunks)) <= 128 << 10
    assert Tree.restore(chunks).root == tree.root


def test_a_damaged_chunk_raises_only_malformed_error():
    r = random.Random(SEED)
    (chunk,) = tree_of({"k": [1, {"x": 2}], "l": "y" * 9000}, 0).snapshot()
    refused = 0
    for _ in range(2000):
        damaged = bytearray(chunk)
        damaged[r.randrange(70)] = r.randrange(256)
        try:
            list(Tree.restore([bytes(damaged)]).snapshot())
        except MalformedError:
            refused += 1
    assert refused > 1000


@pytest.mark.parametrize(
    "change",
    [
        (SET, (A, 9), b"0"),
        (SET, (A, 0), 5),
        (SET, {A: 0}, b"0"),
        (DELETE, (b"b",)),
        (SPLICE, (A,), 0, 0, [1]),
        (9, ()),
        1,
    ],
)
def test_a_change_that_does_not_fit_raises_malformed_error(change):
    with pytest.raises(MalformedError):
        tree_of([1, 2], 0).apply(msgpack.encode([change]))


def test_a_change_that_sets_a_child_ignores_further_items():
    tree = Tree()
    tree.apply(msgpack.encode([(SET, (A,), b"0", "further")]))
    assert tree.root == {A: b"0"}


def test_a_released_share_costs_no_copy():
    tree = tree_of([1, 2], 0)
    branch = tree.root[A]
    tree.share().release()
    put(tree, A, 0)
    assert tree.root[A] is branch


def test_an_abandoned_snapshot_costs_no_copy():
    tree = tree_of([1, 2], 0)
    branch = tree.root[A]
    tree.snapshot()
    put(tree, A, 0)
    assert tree.root[A] is branch


def test_shares_and_forks_never_see_later_changes():
    r = random.Random(SEED)
    trees = [tree_of([[0] * 3] * 3, 0)]
    expected = [join(trees[0].root)]
    shares = []
    for step in range(2000):
        index = r.randrange(len(trees))
        tree = trees[index]
        if r.random() < 0.005:
            trees.append(tree.fork())
            expected.append(expected[index])
        elif r.random() < 0.2:
            shares.append((tree.share(), expected[index]))
        elif shares and r.random() < 0.3:
            shares.pop(r.randrange(len(shares)))[0].release()
        else:
            path = A, r.randrange(3), r.randrange(3)
            tree.apply(msgpack.encode([(SET, path, msgpack.encode(step))]))
            expected[index] = join(tree.root)
        assert [join(each.root) for each in trees] == expected
        assert all(join(shared.root) == data for shared, data in shares)


@pytest.mark.parametrize(
    ("changed", "affected"),
    [
        ((A,), {"all", "one", "branch"}),
        ((A, b"1"), {"all", "one"}),
        ((A, b"1", 0), {"all", "one"}),
        ((A, b"2"), {"all"}),
        ((b"b",), set()),
    ],
)
def test_a_change_affects_the_watches_that_read_above_or_below_it(changed, affected):
    watches = WatchedPaths()
    watches.watch("all", [(A,)])
    watches.watch("one", [(A, b"1")])
    watches.watch("branch", [(A, None)])
    watches.watch("forgotten", [(A,), (A, b"1"), (A, b"2")])
    watches.forget("forgotten")
    assert watches.affected([(DELETE, list(changed))]) == affected
