"""The snapshot of a tree: small chunks that keep its contents, their order and its cuts.

This is a stored format. A chunk is the MessagePack array `[1, pieces]`, where 1 is the version of
the format. A piece is `[path, more]`, and extends the node at that path: a map by more entries, an
array by more items, or a leaf by more bytes. A branch or a long leaf starts empty in its parent's
piece, and its own pieces follow at once.
"""

from collections.abc import Iterable, Iterator
from itertools import batched
from typing import Any, Final, Literal

from msgspec import msgpack

from paxos.codec._decision import UNREADABLE, MalformedError
from paxos.codec._decoders import msgpack_decoder
from paxos.state_machine._tree.nodes import Node, Path, Root, are_leaves, array_of, is_node

CHUNK_BYTES: Final = 64 << 10
"""A chunk ends once it has this size. So does a piece, so a chunk has at most about twice that."""

_CHILDREN_PER_PIECE: Final = 1024
_LONG_LEAF: Final = CHUNK_BYTES // 8
_VERSION: Final = b"\x92\x01"

_decode: Final = msgpack_decoder(tuple[Literal[1], list[tuple[tuple[Any, ...], Any]]]).decode


def chunks_of(root: Root) -> Iterator[bytes]:
    """Yield at least one chunk. The root must not change meanwhile."""
    pieces: list[bytes] = []
    size = 0
    for piece in map(msgpack.encode, _pieces(root, ())):
        if pieces and size + len(piece) > CHUNK_BYTES:
            yield _VERSION + array_of(pieces)
            pieces = []
            size = 0
        pieces.append(piece)
        size += len(piece)
    yield _VERSION + array_of(pieces)


def _pieces(node: Node, path: Path) -> Iterator[tuple[Path, Node]]:
    if isinstance(node, bytes):
        for start in range(0, len(node), CHUNK_BYTES):
            yield path, node[start : start + CHUNK_BYTES]
        return
    has_keys = isinstance(node, dict)
    children: Iterable[tuple[Any, Node]] = (
        node.items() if isinstance(node, dict) else enumerate(node)
    )
    for batch in batched(children, _CHILDREN_PER_PIECE, strict=False):
        for run in _runs(dict(batch), has_keys=has_keys):
            inner = _empty_large_children(run)
            yield path, run if has_keys else list(run.values())
            for step, child in inner.items():
                yield from _pieces(child, (*path, step))


def _runs(children: dict[Any, Node], *, has_keys: bool) -> Iterator[dict[Any, Node]]:
    """Divide children into runs that each fit into a piece."""
    key_bytes = sum(map(len, children)) if has_keys else 0
    if key_bytes + sum(map(len, children.values())) <= CHUNK_BYTES:
        yield children
        return
    run: dict[Any, Node] = {}
    size = 0
    for step, child in children.items():
        run[step] = child
        size += min(len(child), _LONG_LEAF) + (len(step) if has_keys else 0)
        if size >= CHUNK_BYTES:
            yield run
            run = {}
            size = 0
    if run:
        yield run


def _empty_large_children(run: dict[Any, Node]) -> dict[Any, Node]:
    """Replace each branch and long leaf by an empty one, and return the originals."""
    if are_leaves(run.values()) and max(map(len, run.values())) <= _LONG_LEAF:
        return {}
    large = {
        step: child
        for step, child in run.items()
        if not isinstance(child, bytes) or len(child) > _LONG_LEAF
    }
    for step, child in large.items():
        run[step] = type(child)()
    return large


def root_of(chunks: Iterable[bytes]) -> Root:
    """Load the chunks of `chunks_of`. Raises `MalformedError` if they are damaged."""
    root: Root = {}
    long_leaves: dict[Path, list[bytes]] = {}
    for chunk in chunks:
        try:
            _, pieces = _decode(chunk)
            for path, more in pieces:
                _extend(root, path, more, long_leaves)
        except (*UNREADABLE, LookupError, TypeError) as error:
            raise MalformedError(f"cannot load a snapshot of the state: {error}") from error
    try:
        for path, parts in long_leaves.items():
            _find(root, path[:-1])[path[-1]] = b"".join(parts)
    except (LookupError, TypeError) as error:
        raise MalformedError(f"cannot load a snapshot of the state: {error}") from error
    return root


def _extend(root: Root, path: Path, more: Any, long_leaves: dict[Path, list[bytes]]) -> None:
    node = _find(root, path)
    if node.__class__ is not more.__class__ or not is_node(more):
        raise TypeError("a piece does not fit its place")
    if node.__class__ is dict:
        node.update(more)
    elif node.__class__ is list:
        node.extend(more)
    else:
        long_leaves.setdefault(path, []).append(more)


def _find(root: Root, path: Path) -> Any:
    node: Any = root
    for step in path:
        node = node[step]
    return node
