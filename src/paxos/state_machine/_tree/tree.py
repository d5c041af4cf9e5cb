"""The state of a class. Followers, replay, snapshots and backups need nothing else."""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import reduce
from operator import getitem
from typing import Any, Final, Self
from weakref import finalize

from msgspec import msgpack

from paxos.codec._decision import UNREADABLE, MalformedError
from paxos.state_machine._tree.changes import DELETE, MOVE_FIRST, SET, SPLICE, Change
from paxos.state_machine._tree.chunks import chunks_of, root_of
from paxos.state_machine._tree.nodes import CONTAINER_STARTS, Node, Root, is_node

MAX_REPLACED: Final = 1000
"""How many overwritten leaves `Tree.apply` reports for one command."""

LARGE: Final = b""
"""What it reports for an overwritten branch."""

_decode: Final = msgpack.decode
_child: Final[Callable[[Any, Any], Any]] = getitem


class Shared:
    """A root that does not change until it is released. Any thread may read and release it."""

    __slots__ = ("is_released", "newer", "root")

    def __init__(self, root: Root) -> None:
        self.root = root
        self.is_released = False
        self.newer: set[int] = set()
        """The IDs of branches that the tree has made since, and that this root cannot reach.

        If an ID is reused, its new branch is also newer.
        """

    def release(self) -> None:
        """Let the tree change these branches in place again."""
        self.is_released = True


class Tree:
    """A map of attributes. It belongs to one thread: give others a `share` or a `fork`."""

    def __init__(self, root: Root | None = None) -> None:
        self.root: Root = {} if root is None else root
        self._shares: list[Shared] = []
        """Oldest first. A branch that any of them can reach is copied before it is changed."""

    def share(self) -> Shared:
        """Return the present state. This costs nothing if it is released before `apply`."""
        self._forget_released()
        shared = Shared(self.root)
        self._shares.append(shared)
        return shared

    def fork(self) -> Tree:
        """Return an independent tree at once. Each side copies a branch before it changes it."""
        other = Tree(self.root)
        # These are never released, so they cover all earlier shares, and need no root.
        self._shares = [Shared({})]
        other._shares = [Shared({})]
        return other

    def apply(self, changes: bytes, replaced: dict[int, bytes] | None = None) -> list[Change]:
        """Apply the encoded changes of one command, and return them.

        `replaced` gets the overwritten maps and arrays, by the index of the change.
        Raises `MalformedError` if they do not fit this tree, which is then unusable.
        """
        if not changes:
            return []
        try:
            decoded: list[Change] = _decode(changes)
            for index, change in enumerate(decoded):
                path = change[1]
                if change[0] == SET and (type(change[2]) is bytes or is_node(change[2])):
                    branch = self._writable(path[:-1])
                    step = path[-1]
                    if replaced is not None and (type(step) is int or step in branch):
                        _keep_container(replaced, index, branch[step])
                    branch[step] = change[2]
                elif change[0] == DELETE:
                    del self._writable(path[:-1])[path[-1]]
                elif change[0] == MOVE_FIRST:
                    self._move_first(path[:-1], path[-1])
                else:
                    self._splice(*change)
        except (*UNREADABLE, LookupError, TypeError, AttributeError) as error:
            raise MalformedError(f"a change does not fit the state: {error!r}") from error
        return decoded

    def _move_first(self, path: Sequence[Any], key: bytes) -> None:
        """Only such a map becomes an `OrderedDict`, which needs more memory."""
        branch = self._writable(path)
        if branch.__class__ is dict:
            branch = self._writable(path[:-1])[path[-1]] = OrderedDict(branch)
            for newest in self._shares[-1:]:
                newest.newer.add(id(branch))
        branch.move_to_end(key, last=False)

    def _splice(self, kind: int, path: Sequence[Any], start: int, stop: int, nodes: Any) -> None:
        if kind != SPLICE or not is_node(nodes) or nodes.__class__ is not list:
            raise TypeError("unknown change")
        self._writable(path)[start:stop] = nodes

    def _writable(self, path: Sequence[Any]) -> Any:
        """Return the branch at a path. If it is newer than a share, so are those above it."""
        branch: Any = self.root
        for step in path:
            branch = branch[step]
        if not self._shares:
            return branch
        for newest in self._shares[-1:]:
            if id(branch) not in newest.newer:
                return self._unshared(path)
        return branch

    def _unshared(self, path: Sequence[Any]) -> Any:
        """Return the branch at a path, after copying the shared ones on the way to it."""
        self._forget_released()
        node: Any = self.root
        newest = self._shares[-1:]
        if not newest:
            return reduce(_child, path, node)
        newer = newest[0].newer
        if id(node) not in newer:
            node = self.root = node.copy()
            newer.add(id(node))
        for step in path:
            child = node[step]
            if id(child) not in newer:
                child = node[step] = child.copy()
                newer.add(id(child))
            node = child
        return node

    def _forget_released(self) -> None:
        """This keeps the list, so that a `share` on another thread cannot lose one."""
        older = None
        for shared in self._shares.copy():
            if not shared.is_released:
                older = shared
                continue
            if older is not None:
                older.newer |= shared.newer
            with suppress(ValueError):
                self._shares.remove(shared)

    def snapshot(self) -> Iterator[bytes]:
        """Return the chunks of the present state. Changes may be applied while they are read."""
        shared = self.share()

        def read() -> Iterator[bytes]:
            yield from chunks_of(shared.root)
            release()

        chunks = read()
        release = finalize(chunks, shared.release)  # also runs if the snapshot is abandoned
        return chunks

    @classmethod
    def restore(cls, chunks: Iterable[bytes]) -> Self:
        """Load the chunks of `snapshot`. Raises `MalformedError` if they are damaged."""
        return cls(root_of(chunks))


def _keep_container(replaced: dict[int, bytes], index: int, node: Node) -> None:
    if len(replaced) >= MAX_REPLACED:
        return
    if not isinstance(node, bytes):
        replaced[index] = LARGE
    elif node[0] in CONTAINER_STARTS:
        replaced[index] = node
