"""`move_to_end(last=False)` logs one key, from format level 2 on."""

from collections import OrderedDict
from decimal import Decimal
from random import Random

import pytest
from msgspec.structs import replace

from paxos.state_machine import TypedStateMachine, command
from paxos.state_machine._levels import LEVEL_1
from paxos.state_machine._tree.changes import MOVE_FIRST
from paxos.state_machine._tree.tree import Tree
from state_machine.evaluation.tree_kit import CONTEXT, Leader


class Recent(TypedStateMachine):
    prices: OrderedDict[Decimal, int]

    @command
    def use(self, moves: list[tuple[Decimal, bool]]) -> None:
        use(self.prices, moves)


def use(prices, moves):
    for key, last in moves:
        prices[key] = prices.get(key, 0) + 1
        prices.move_to_end(key, last=last)


def filled(size):
    leader = Leader(Recent, leaf_bytes=0)
    leader.call(Recent.use.call([(Decimal(number), True) for number in range(size)]))
    return leader


def test_the_stored_change_keeps_its_effect():
    tree = Tree({b"m": {b"a": b"\x01", b"b": b"\x02"}})
    tree.apply(bytes.fromhex("91920392c4016dc40162"))
    assert list(tree.root[b"m"].items()) == [(b"b", b"\x02"), (b"a", b"\x01")]


def test_the_size_of_the_changes_does_not_depend_on_the_dict():
    def size_with(keys):
        leader = filled(keys)
        leader.call(Recent.use.call([(Decimal(7), False)]))
        return len(leader.last.changes)

    assert size_with(2000) == size_with(20)


def test_level_1_has_no_such_change():
    leader = filled(20)
    payload = Recent.use.call([(Decimal(7), False)]).payload
    context = replace(CONTEXT, format_level=LEVEL_1)
    changes = leader.tree.apply(
        leader.evaluator.command(leader.tree.root, payload, context).changes
    )
    assert MOVE_FIRST not in {change[0] for change in changes}
    assert leader.read(lambda machine: next(iter(machine.prices))) == 7


@pytest.mark.parametrize("seed", range(3))
def test_random_moves_keep_the_order_in_trees_forks_and_snapshots(seed):
    rng = Random(seed)
    leader = filled(20)
    expected = OrderedDict.fromkeys(map(Decimal, range(20)), 1)
    for _ in range(100):
        keys = [f"{rng.randrange(60)}{rng.choice(['', '.0'])}" for _ in range(rng.randrange(4))]
        moves = [(Decimal(key), rng.random() < 0.4) for key in keys]
        before = list(leader.tree.snapshot())
        older = leader.tree.fork() if rng.random() < 0.2 else None
        leader.call(Recent.use.call(moves))
        use(expected, moves)
        assert leader.read(lambda machine: list(machine.prices.items())) == list(expected.items())
        assert older is None or list(older.snapshot()) == before
        if rng.random() < 0.1:
            leader.tree = Tree.restore(leader.tree.snapshot())
