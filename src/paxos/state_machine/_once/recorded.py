"""The state of a class whose commands run once, and its snapshot."""

from collections.abc import Callable, Iterable, Iterator
from datetime import timedelta
from itertools import chain, islice
from typing import Final, Self

from msgspec import Struct, msgpack

from paxos.codec._decision import UNREADABLE, MalformedError
from paxos.codec._decoders import msgpack_decoder
from paxos.errors import MisuseError
from paxos.messages import Number
from paxos.state_machine._calls.composite import Composite, own_machine
from paxos.state_machine._calls.sessions import RecordPart, StepID
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._classes.backing import BACKING
from paxos.state_machine._errors import UnknownCommandError
from paxos.state_machine._evaluation.blueprint import Blueprint
from paxos.state_machine._evaluation.evaluator import Context, Evaluator
from paxos.state_machine._evaluation.standing_view import become_view
from paxos.state_machine._fenced_calls import is_for_objects
from paxos.state_machine._once.host import RecordHost
from paxos.state_machine._once.records import NO_STEP
from paxos.state_machine._tree.changes import Change
from paxos.state_machine._tree.tree import Tree
from paxos.state_machine._typed.effects import EPOCH, Effect

HEAD: Final = b"\0paxos records\0"
"""How the first chunk of a snapshot begins. No chunk of a classic typed machine does."""

FORMAT: Final = 1


class Conversion(Struct, array_like=True, frozen=True, forbid_unknown_fields=True):
    """What this node has made of its classic state, at the boundary in `slot`."""

    slot: Number
    digest: bytes
    is_sealed: bool = False
    """Whether the log has confirmed that a quorum has the same digest."""


class CallAmongRecordsError(Exception):
    """The log holds a call itself, which changes nothing, and which its client must retry.

    A leader proposes one only for its cached result. If there is none, an earlier leader has left
    it behind.
    """


class _Header(Struct, array_like=True, forbid_unknown_fields=True):
    """The rest of the first chunk. The parts and then the chunks of the tree follow it."""

    format: Number
    last: StepID
    new_cluster_at: Number | None
    part_count: Number
    conversion: Conversion | None


class Recorded:
    """The backing of a user's machine. Only chosen entries change it."""

    def __init__(self, tree: Tree) -> None:
        self.tree = tree
        self.last = NO_STEP
        """The latest step that took effect."""

        self.parts: list[RecordPart] = []
        """The first parts of a record whose last part has not been chosen yet."""

        self.new_cluster_at: int | None = None
        """The first slot of a restored cluster, until its leader has run `on_new_cluster`."""

        self.conversion: Conversion | None = None
        """None if the log has had no calls, and so no boundary."""

        self.on_changes: Callable[[list[Change]], None] | None = None
        """Learns what each step has changed."""

    @property
    def is_sealed(self) -> bool:
        """Whether records may follow."""
        return self.conversion is None or self.conversion.is_sealed

    def attach(self, machine: StateMachine, blueprint: Blueprint) -> None:
        """Replace the state of the user's machine, which may be beside the shared objects."""
        own = own_machine(machine)
        self.blueprint = blueprint
        self.host = machine.record_host if isinstance(machine, Composite) else RecordHost()
        self.evaluator = Evaluator(blueprint)
        """For the thread of the replica."""

        self._own = own
        become_view(own, blueprint, self.tree, self.context)
        vars(own)[BACKING] = self

    def context(self) -> Context:
        """Return what a query may know, besides the state."""
        now = EPOCH + timedelta(milliseconds=self.host.unix_time())
        return Context(self._own.active_version, now, _refuse_effect)

    def begin_new_cluster(self, position: int) -> None:
        """Forget the steps of the cluster that was backed up, whose IDs may be used again."""
        self.last = NO_STEP
        self.parts = []
        self.new_cluster_at = position
        self.conversion = None  # all initial members have loaded the same bytes

    def apply(self, payload: bytes) -> bytes:
        """Refuse to run a call that the log holds as such."""
        if is_for_objects(payload):  # a machine without them gets their commands too
            raise UnknownCommandError("nothing of this name can be called")
        raise CallAmongRecordsError

    def query(self, payload: bytes) -> bytes:
        """Run a query on this thread."""
        return self.evaluator.query(self.tree.root, payload, self.context())

    def snapshot(self) -> Iterator[bytes]:
        """Return the chunks of the present state. Steps may be applied while they are read."""
        header = _Header(FORMAT, self.last, self.new_cluster_at, len(self.parts), self.conversion)
        parts = map(msgpack.encode, self.parts.copy())
        return chain([HEAD + msgpack.encode(header)], parts, self.tree.snapshot())

    @classmethod
    def restore(cls, chunks: Iterable[bytes]) -> Self:
        """Load the chunks of `snapshot`. Raises `MalformedError` if they are damaged."""
        rest = iter(chunks)
        try:
            header: _Header = msgpack_decoder(_Header).decode(next(rest).removeprefix(HEAD))
            encoded_parts = islice(rest, header.part_count)
            parts = list(map(msgpack_decoder(RecordPart).decode, encoded_parts))
        except UNREADABLE as error:
            raise MalformedError(f"invalid state of a class: {error}") from error
        if header.format != FORMAT:
            raise MalformedError(
                f"the state of the class has format {header.format}, but this release reads "
                f"format {FORMAT}: upgrade the library"
            )
        recorded = cls(Tree.restore(rest))
        recorded.last = header.last
        recorded.parts = parts
        recorded.new_cluster_at = header.new_cluster_at
        recorded.conversion = header.conversion
        return recorded


def recorded_of(machine: StateMachine) -> Recorded | None:
    """Return the state of the user's class, unless its commands run on every node."""
    recorded: Recorded | None = getattr(own_machine(machine), "__dict__", {}).get(BACKING)
    return recorded


def _refuse_effect(effect: Effect) -> None:
    raise MisuseError(f"only a command that was sent to the cluster can change {effect.attribute}")
