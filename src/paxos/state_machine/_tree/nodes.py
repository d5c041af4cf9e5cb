"""A node is one MessagePack value, cut into pieces, so that a change can replace just one of them.

This is a stored format. A *leaf* is an encoded value. A *branch* is a map, from encoded keys to
nodes, or an array of nodes. The order of a map's keys is part of its value. In changes and
snapshots, a leaf is written as binary data, and a branch as a map or an array.

Where a value is cut affects only costs: `join` returns the same bytes for every cut.
"""

from itertools import chain
from typing import Any, Final, cast

from msgspec import Raw, ValidationError

from paxos.codec._decoders import msgpack_decoder

type Node = bytes | dict[bytes, Node] | list[Node]
type Root = dict[bytes, Node]
"""The encoded name and the value of each attribute."""

type Path = tuple[bytes | int | None, ...]
"""The keys and indexes that lead from the root to a node. For None, see `watches`."""

LEAF_BYTES: Final = 512
"""A larger map or array becomes a branch."""

MAX_DEPTH: Final = 24
"""A deeper value stays whole, so that no follower can reach its recursion limit."""

NIL: Final = b"\xc0"

_COMPOSITE_FIELDS: Final = 32
_COMPOSITE_FACTOR: Final = 16

_MAP_HEADERS: Final = {**dict.fromkeys(range(0x80, 0x90), 1), 0xDE: 3, 0xDF: 5}
"""The size of a map's header, by its first byte."""

_ARRAY_STARTS: Final = frozenset({*range(0x90, 0xA0), 0xDC, 0xDD})
CONTAINER_STARTS: Final = frozenset({*_MAP_HEADERS, *_ARRAY_STARTS})
"""The first bytes of encoded maps and arrays."""

_ONLY_LEAVES: Final = frozenset({bytes})

_decode_items: Final = msgpack_decoder(list[Raw]).decode


def is_map(data: bytes) -> bool:
    """Whether an encoded value is a map."""
    return data[0] in _MAP_HEADERS


def is_array(data: bytes) -> bool:
    """Whether an encoded value is an array."""
    return data[0] in _ARRAY_STARTS


def are_leaves(nodes: Any) -> bool:
    """Whether an iterable of nodes has no branch."""
    return _ONLY_LEAVES.issuperset(map(type, nodes))


def array_of(items: list[bytes]) -> bytes:
    """Return the array of these encoded items."""
    return _header(len(items), 0x90, b"\xdc", b"\xdd") + b"".join(items)


def map_of(entries: dict[bytes, bytes]) -> bytes:
    """Return the map of these encoded keys and values."""
    body = b"".join(chain.from_iterable(entries.items()))
    return _header(len(entries), 0x80, b"\xde", b"\xdf") + body


def items_of(data: bytes) -> list[bytes]:
    """Return the encoded items of an array. Raises `ValidationError` for any other value."""
    return list(map(bytes, _decode_items(data)))


def entries_of(data: bytes) -> dict[bytes, bytes]:
    """Return the encoded keys and values of a map. Raises `ValidationError` for any other value."""
    header = _MAP_HEADERS.get(data[0])
    if header is None:
        raise ValidationError("Expected `object`")
    length = data[0] & 0x0F if header == 1 else int.from_bytes(data[1:header])
    items = items_of(b"\xdd" + (2 * length).to_bytes(4) + data[header:])
    return dict(zip(items[::2], items[1::2], strict=True))


def split(data: bytes, limit: int, depth: int = 0) -> Node:
    """Cut each map and array that has more than `limit` bytes.

    A map of a few leaves is probably a composite. It may be larger, because a scan needs it whole.
    `depth` is the length of the node's path.
    """
    if len(data) <= limit or depth >= MAX_DEPTH:
        return data
    if is_array(data):
        items = items_of(data)
        return [item if len(item) <= limit else split(item, limit, depth + 1) for item in items]
    if not is_map(data):
        return data
    branch = {
        key: value if len(value) <= limit else split(value, limit, depth + 1)
        for key, value in entries_of(data).items()
    }
    is_small = len(branch) < _COMPOSITE_FIELDS and len(data) < _COMPOSITE_FACTOR * limit
    return data if is_small and are_leaves(branch.values()) else branch


def join(node: Node) -> bytes:
    """Return the encoded value of a node."""
    if isinstance(node, bytes):
        return node
    if isinstance(node, list):
        items = cast("list[bytes]", node) if are_leaves(node) else list(map(join, node))
        return array_of(items)
    if are_leaves(node.values()):
        return map_of(cast("dict[bytes, bytes]", node))
    return map_of({key: join(child) for key, child in node.items()})


def size_of(node: Node) -> int:
    """Return the length of a node's encoded value."""
    if isinstance(node, bytes):
        return len(node)
    size = len(_header(len(node), 0, b"0", b"0"))
    if isinstance(node, dict):
        size += sum(map(len, node))
    children = node.values() if isinstance(node, dict) else node
    return size + sum(map(len if are_leaves(children) else size_of, children))


def is_smaller(node: Node, limit: int) -> bool:
    """Whether a node has fewer bytes than about this. The time depends only on the limit."""
    size = 0
    pending = [node]
    for each in pending:  # grows during the loop
        size += len(each)
        if size >= limit:
            return False
        if isinstance(each, dict):
            size += sum(map(len, each))
            pending += each.values()
        elif isinstance(each, list):
            pending += each
    return True


def is_node(value: Any) -> bool:
    """Whether a decoded value has the structure of a node."""
    kind: object = value.__class__
    if kind is dict:
        return are_leaves(value) and (
            are_leaves(value.values()) or all(map(is_node, value.values()))
        )
    if kind is list:
        return are_leaves(value) or all(map(is_node, value))
    return kind is bytes


def _header(length: int, short: int, medium: bytes, long: bytes) -> bytes:
    if length < 1 << 4:
        return (short | length).to_bytes()
    if length < 1 << 16:
        return medium + length.to_bytes(2)
    return long + length.to_bytes(4)
