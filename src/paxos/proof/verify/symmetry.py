"""Symmetry reduction: one state represents all states that differ only in node names.

Members that never propose are interchangeable. States that differ only in their names have
successors that differ in the same way, and violate the same invariants. So a search stores only one
of them, the *canonical* state.

Each interchangeable node has a *piece* of a state: its own local state, and the messages and facts
that name it. The canonical state sorts the nodes by their pieces. The local states of the other
nodes break ties, since a proposer knows which members have promised.

Two assumptions are checked: that each message, fact and local state belongs to at most one piece,
and that the library's classes do not depend on node names (`check_no_flaw`).
"""

from collections.abc import Iterable, Mapping
from dataclasses import fields, is_dataclass
from functools import cache, partial
from itertools import permutations
from math import factorial
from typing import Any, TypeAlias, cast

from paxos.log.entries import Configuration
from paxos.messages import Envelope
from paxos.proof.scenario.commands import Deliver
from paxos.proof.scenario.invariants import Fact
from paxos.proof.verify.encoding import LOCAL_MASK
from paxos.proof.verify.memory import Computed, bits_of
from paxos.proof.verify.model import in_order
from paxos.proof.verify.table import Question, Table
from paxos.quorum import Quorums

Order: TypeAlias = tuple[int, ...]
"""A renaming: for each interchangeable node, the index of the node whose name it takes."""


class NamesMatterError(Exception):
    """Behavior depends on node names, so symmetry reduction would be unsound."""


class Renaming:
    """Renames the nodes in any state, message or fact.

    A local state stores a set of nodes, or of per-node facts, as a sorted tuple. Such tuples are
    sorted again after renaming.
    """

    def __init__(self, names: Mapping[str, str], node_ids: Iterable[str]) -> None:
        """Create a renaming. `names` maps old names to new ones, and `node_ids` lists all nodes."""
        self._names = dict(names)
        self._node_ids = frozenset(node_ids)

    def __call__(self, thing: Any) -> Any:
        """Return the value with nodes renamed, or the same object if it names none of them."""
        if isinstance(thing, str):
            return self._names.get(thing, thing)
        if isinstance(thing, tuple):
            items = cast("tuple[object, ...]", thing)
            renamed = tuple(map(self, items))
            return items if _are_same(renamed, items) else self._in_order(items, renamed)
        if not is_dataclass(thing) or isinstance(thing, Quorums | Configuration):
            return thing  # unchanged: quorums contain all interchangeable nodes
        before = {name: getattr(thing, name) for name in _FIELDS[type(thing)]}
        after = {name: self(part) for name, part in before.items()}
        is_same = _are_same(after.values(), before.values())
        return thing if is_same else cast("Any", type(thing))(**after)

    def _in_order(self, items: tuple[Any, ...], renamed: tuple[Any, ...]) -> Any:
        if type(items) is not tuple:
            return cast("Any", type(items))(*renamed)
        if isinstance(items[0], Envelope):
            return in_order(renamed)
        if all(isinstance(item, tuple) or item in self._node_ids for item in items):
            return tuple(sorted(renamed, key=lambda it: it if isinstance(it, str) else it[0]))
        return renamed  # a record, not a set


_FIELDS = Computed[Any, list[str]](lambda kind: [each.name for each in fields(kind) if each.init])


def _are_same(some: Iterable[object], others: Iterable[object]) -> bool:
    return all(one is other for one, other in zip(some, others, strict=True))


class Symmetry:
    """Finds the canonical state for each state."""

    def __init__(self, table: Table, names: Iterable[str]) -> None:
        """Attach to `table`, which must be empty. `names` lists the interchangeable nodes."""
        names = tuple(names)
        encoding = table.encoding
        node_ids = encoding.node_ids
        self._table = table
        self._encoding = encoding
        self._renamable = [node_ids.index(name) for name in names]
        """The indexes of the interchangeable nodes. A node's *place* is its position here."""

        self._fixed = [node for node in range(len(node_ids)) if node not in self._renamable]
        """The indexes of the other nodes, which are never renamed."""

        places = range(len(names))
        self._adjacent_swaps = [_exchange(places, place, place + 1) for place in places[:-1]]
        """The renamings that swap two adjacent nodes. Together they generate every permutation."""

        self._renamings = Computed(partial(self._renaming, names))
        self._local_image = cache(self._image_of_local)
        self._bit_image = cache(self._image_of_bit)
        """Caches of the renamed local states, messages and facts, for each renaming."""

        self._removals = [Renaming({name: ""}, node_ids) for name in names]
        """For each place, a renaming that erases its name, to detect values that mention it."""

        self._fixed_mask = sum(LOCAL_MASK << encoding.shifts[node] for node in self._fixed)
        self._piece_masks = [LOCAL_MASK << encoding.shifts[node] for node in self._renamable]
        """For each place, the bits of its piece. They grow as messages and facts are found."""

        self._piece_as_first = [Computed(partial(self._moved, place, 0)) for place in places]
        """For each interchangeable node, a cache of its pieces, renamed to the first such node."""

        self._piece_at_place = [Computed(partial(self._moved, 0, place)) for place in places]
        """The inverse of `_piece_as_first`: the first node's pieces, renamed to each other node."""

        self._least_images = Computed(self._least_image)
        """A cache for `_least_image`, which picks the canonical renaming of the fixed nodes."""

        # The encoding calls these whenever it numbers a new local state, message or fact.
        encoding.on_new_local = self._on_new_local
        encoding.on_new_bit = self._on_new_bit

    @property
    def order(self) -> int:
        """The number of renamings, including the identity."""
        return factorial(len(self._renamable))

    # New local states, messages and facts.

    def _on_new_local(self, node: int, number: int) -> None:
        """Check that an interchangeable node's state does not name another such node."""
        local = self._encoding.locals[node][number]
        for at, order in enumerate(self._adjacent_swaps if node in self._renamable else ()):
            is_its_own = self._renamable.index(node) in (at, at + 1)
            if not is_its_own and self._renamings[order](local) != local:
                name = self._encoding.node_ids[node]
                raise NamesMatterError(f"a state of {name} names another interchangeable node")

    def _on_new_bit(self, bit: int, of: Deliver | Fact) -> None:
        """Add a new message or fact to the piece of the node that it names."""
        named = [at for at, without in enumerate(self._removals) if without(of) is not of]
        if len(named) > 1:
            raise NamesMatterError("a message refers to more than one interchangeable node")
        for place in named:
            self._piece_masks[place] |= bit

    # The canonical state.

    def canonical(self, state: int) -> int:
        """Return the canonical form of `state`, which is the same under any renaming of nodes."""
        fixed = state & self._fixed_mask
        pieces = [state & mask for mask in self._piece_masks]
        alike = [known[piece] for known, piece in zip(self._piece_as_first, pieces)]  # noqa: B905 - the hot path
        ordered = sorted(alike)
        placed = [known[piece] for known, piece in zip(self._piece_at_place, ordered)]  # noqa: B905 - the hot path
        least = self._least_images[fixed, tuple(map(ordered.index, alike))]
        return state - fixed - sum(pieces) + least + sum(placed)

    def _least_image(self, of: tuple[int, Order]) -> int:
        """Rename the other nodes' states in each way that sorts the pieces. Return the least."""
        fixed, ranks = of
        places = range(len(ranks))
        by_rank = sorted(places, key=ranks.__getitem__)
        return min(
            self._image_of(fixed, self._fixed, order)
            for order in permutations(places)
            if all(ranks[order.index(place)] == ranks[by_rank[place]] for place in places)
        )

    def _moved(self, place: int, to: int, piece: int) -> int:
        """Return the piece of one interchangeable node, renamed to belong to another node."""
        order = _exchange(range(len(self._renamable)), place, to)
        return self._image_of(piece, [self._renamable[place]], order)

    def _image_of(self, part: int, nodes: Iterable[int], order: Order) -> int:
        """Rename the nodes in a part of a state. `nodes` are those whose local states it holds."""
        encoding = self._encoding
        image = sum(self._bit_image(order, number) for number in bits_of(part >> encoding.base))
        for node in nodes:
            to, number = self._local_image(order, node, part >> encoding.shifts[node] & LOCAL_MASK)
            image |= number << encoding.shifts[to]
        return image

    def _image_of_local(self, order: Order, node: int, number: int) -> tuple[int, int]:
        encoding = self._encoding
        renaming = self._renamings[order]
        renamed = encoding.node_ids.index(renaming(encoding.node_ids[node]))
        return renamed, encoding.number_of(renamed, renaming(encoding.locals[node][number]))

    def _image_of_bit(self, order: Order, number: int) -> int:
        return self._encoding.bit_of(self._renamings[order](self._encoding.bits[number]))

    def _renaming(self, names: tuple[str, ...], order: Order) -> Renaming:
        renamed = {name: names[to] for name, to in zip(names, order, strict=True)}
        return Renaming(renamed, self._encoding.node_ids)

    # Checking the assumptions.

    def check_no_flaw(self) -> None:
        """Raise `NamesMatterError` if the names of interchangeable nodes make a difference.

        Every step of the search is repeated under other names, and must have the same result after
        renaming. That proves that the visited states represent all others. It takes no more steps
        than a search without symmetry would.
        """
        actions = self._encoding.actions
        todo = list(self._table.results)  # the inputs of all steps that the search has run
        seen = set(todo)
        while todo:
            step = todo.pop()
            node, local, action, at_once = step  # the first three are numbers, not objects
            for exchange in self._adjacent_swaps:
                rename = self._renamings[exchange]
                new_action = actions.number(rename(actions[action]))
                new_node, new_local = self._local_image(exchange, node, local)
                renamed_step = (new_node, new_local, new_action, at_once)
                renamed_outcome = self._outcome(step, order=exchange)
                if renamed_outcome != self._outcome(renamed_step):
                    node_id = self._encoding.node_ids[node]
                    raise NamesMatterError(f"{node_id} behaves differently when nodes are renamed")
                if renamed_step not in seen:
                    seen.add(renamed_step)
                    todo.append(renamed_step)

    def _outcome(self, asked: Question, order: Order | None = None) -> object:
        """Return the result of a step, renamed by `order` if that is given."""
        if (result := self._table.result(asked)) is None:
            return None
        after = (asked[0], result.local)
        sent = result.sent
        if order is not None:
            after, sent = self._local_image(order, *after), self._image_of(sent, [], order)
        return after, sent, result.counted, result.is_unnoticed


def _exchange(places: range, one: int, other: int) -> Order:
    """Return the renaming that swaps two nodes."""
    swapped = {one: other, other: one}
    return tuple(swapped.get(place, place) for place in places)
