"""Turns the state of a classic machine into a tree, at the boundary entry of its log.

It cuts up the machine's snapshot. That is equal in all releases of the class that support the
active version, so their trees are equal, too.
"""

from collections.abc import Generator
from typing import Any

from paxos.state_machine._classes.application import TypedStateMachine
from paxos.state_machine._declarations.attributes import state_hints
from paxos.state_machine._evaluation.composites import CompositeShape, entries_in
from paxos.state_machine._evaluation.containers import DictShape, ListShape
from paxos.state_machine._evaluation.layout import Layout
from paxos.state_machine._evaluation.schema import SCHEMA
from paxos.state_machine._evaluation.shapes import Shape, encode
from paxos.state_machine._tree.nodes import Node, entries_of, is_map, items_of, split
from paxos.state_machine._tree.tree import Tree


def convert(own: Any, schema: bytes, leaf_bytes: int) -> Generator[None, None, Tree]:
    """Return the tree for a classic state. Yield after each part, which takes a few milliseconds.

    `schema` and `leaf_bytes` come from the entry. The classic state does not change.
    """
    hints = state_hints(own.__class__)
    layout = Layout(own.__class__, hints, dict.fromkeys(hints), None)
    heads = {b"\x92" + encode(name): name for name in hints}
    cutter = _Cutter(leaf_bytes)
    nodes: dict[str, Node] = {}
    for chunk in TypedStateMachine.snapshot(own):
        head = next(filter(chunk.startswith, heads))
        name = heads[head]
        shape, _ = layout.attributes[name]
        nodes[name] = cutter.joined(shape, nodes.get(name), chunk[len(head) :], depth=1)
        yield
    root: dict[Any, Node] = {}
    for name, node in nodes.items():
        shape, (key,) = layout.attributes[name]
        if layout.renames.isdisjoint(shape.reachable()):
            root[key] = node
        else:  # a classic snapshot ignores `StoredAs`
            root[key] = split(shape.encode(getattr(own, name)), leaf_bytes, 1)
    return Tree({SCHEMA: schema} | dict(sorted(root.items())))


class _Cutter:
    """Joins the parts into which a snapshot splits a large dict, list or struct."""

    def __init__(self, leaf_bytes: int) -> None:
        self._leaf_bytes = leaf_bytes

    def joined(self, declared: Shape, earlier: Node | None, part: bytes, depth: int) -> Node:
        """Return the node for the earlier parts of a value, if there are any, and this one."""
        if earlier is None:
            return split(part, self._leaf_bytes, depth)
        node: Any = _children_of(earlier) if isinstance(earlier, bytes) else earlier
        shape = declared.of_node(node)
        children: Any = entries_in(_children_of(part))
        if isinstance(shape, ListShape):
            node += [split(item, self._leaf_bytes, depth + 1) for item in children.values()]
        elif isinstance(shape, DictShape):
            for key, item in children.items():
                node[key] = self.joined(shape.item, node.get(key), item, depth + 1)
        elif isinstance(shape, CompositeShape):
            self._join_fields(shape, node, children, depth + 1)
        else:
            raise TypeError(f"{declared.place} cannot have several parts")
        return node  # type: ignore[no-any-return]  # it is a branch

    def _join_fields(self, shape: CompositeShape, node: Any, fields: Any, depth: int) -> None:
        """Each part has a piece of one dict or list, and repeats the other fields."""
        shapes = {field.step: field.shape for field in shape.fields}
        for step, data in fields.items():
            earlier = entries_in(node).get(step)
            if earlier is None and isinstance(step, int):
                node.append(split(data, self._leaf_bytes, depth))
            elif earlier is None:
                node[step] = split(data, self._leaf_bytes, depth)
            elif isinstance(shapes.get(step), DictShape | ListShape):
                node[step] = self.joined(shapes[step], earlier, data, depth)


def _children_of(data: bytes) -> dict[bytes, bytes] | list[bytes]:
    return entries_of(data) if is_map(data) else items_of(data)
