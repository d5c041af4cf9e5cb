"""Switches a replica's machine from calls to records, and loads the snapshots of both."""

from collections.abc import Callable, Generator, Iterable, Iterator
from functools import cached_property, partial
from hashlib import blake2b
from itertools import chain, islice
from typing import Final

from msgspec.structs import replace

from paxos.errors import FaultError
from paxos.state_machine._calls.combined import Combined, own_machine
from paxos.state_machine._calls.sessions import Boundary, Seal
from paxos.state_machine._classes.application import StateMachine, TypedStateMachine, name_of
from paxos.state_machine._classes.mode import Mode, mode_of, why_classic, why_not_classic
from paxos.state_machine._declarations.backing import HEAD
from paxos.state_machine._declarations.calls import named
from paxos.state_machine._disk import stored
from paxos.state_machine._disk.machine import DiskStateMachine, receipts_of
from paxos.state_machine._evaluation.blueprint import Blueprint, blueprint_of, schema_of
from paxos.state_machine._once.conversion import convert
from paxos.state_machine._once.recorded import Conversion, Recorded, recorded_of
from paxos.state_machine._tree.nodes import LEAF_BYTES
from paxos.state_machine._tree.tree import Tree
from paxos.state_machine._types.versions import MAX_ADDED, OBJECTS_MARK

DIGEST_BYTES: Final = 32

UPGRADE_ADVICE: Final = (
    "Upgrade with the class unchanged, and edit it once `paxos status` allows that. If the other "
    "nodes are upgraded already, run `paxos repair --from MEMBER`"
)


class SwitchError(FaultError):
    """This code cannot work with the log, or has converted its state to something else."""


class MissingClass(TypedStateMachine):
    """Takes the place of the user's class in a tool. Records need no code."""


def missing_class(name: str, base: type[MissingClass] = MissingClass) -> type[TypedStateMachine]:
    """Return a `MissingClass` for the log of this machine, whichever version that has activated."""
    cls: type[MissingClass] = type(name, (base,), {"machine_name": name})
    cls.version = MAX_ADDED - 1  # a class with a database cannot declare its version
    return cls


class Switch:
    """Knows whether this node's code can work with calls, and with records."""

    def __init__(self, machine: StateMachine) -> None:
        """`machine` must be in its initial state."""
        own = own_machine(machine)
        self.mode = mode_of(own)
        self.blueprint = blueprint_of(own) if self.mode is Mode.ONCE else None
        self.why_classic = "" if self.mode is Mode.ONCE else why_classic(own)
        self._class = type(own)
        self._name = own.machine_name or type(own).__name__
        self.accepts_other_digest = False
        """Whether to go on with a conversion that differs from the seal. Only a salvage does."""

        self.has_other_digest = False
        self._conversion: Iterator[None] | None = None

    @cached_property
    def why_no_replay(self) -> str:
        """Why this code can neither run old calls nor load their state, or an empty string.

        Ask only if there are any, because this inspects the class as a classic one.
        """
        if issubclass(self._class, MissingClass):
            return (
                f"this data needs your class {self._name}, whose commands have run on every node: "
                f"specify its file, as in --with my.py:{self._name}"
            )
        if reason := why_not_classic(self._class):
            cause, *_ = reason.split(". ")  # the rest advises a classic class
            return (
                f"this code cannot load the data from when {self._name} ran on every node "
                f"({cause:.200}). {UPGRADE_ADVICE}"
            )
        return ""

    @property
    def is_converting(self) -> bool:
        """Whether a boundary is partly applied."""
        return self._conversion is not None

    def start_records(self, machine: StateMachine) -> None:
        """Give an empty tree to a machine whose class has never run. Raises `SwitchError`."""
        if recorded_of(machine) is None:
            blueprint = self._require_blueprint()
            own = own_machine(machine)
            if isinstance(own, DiskStateMachine):
                receipts_of(own).start_records()
            Recorded(Tree()).attach(machine, blueprint)

    def new_boundary(self, *, is_unanimous: bool) -> Boundary:
        """Return the entry that a leader with this code proposes."""
        return Boundary(schema_of(self._require_blueprint()), LEAF_BYTES, is_unanimous)

    def cross(
        self,
        machine: StateMachine,
        boundary: Boundary,
        slot: int,
        must_pause: Callable[[], bool] | None,
    ) -> bool:
        """Begin or continue to convert the classic state. Return whether that is complete."""
        if self._conversion is None:
            self._conversion = self._convert(machine, boundary, slot)
        for _ in self._conversion:
            if must_pause is not None and must_pause():
                return False
        self._conversion = None
        return True

    def tree_of(self, machine: StateMachine, boundary: Boundary) -> Generator[None, None, Tree]:
        """Convert the state of the user's class in steps, without changing the machine."""
        own = own_machine(machine)
        if isinstance(own, MissingClass):
            raise SwitchError(self.why_no_replay)
        if self.why_no_replay:  # it has refused any old call or state, so there is none
            return Tree()
        return (yield from convert(own, boundary.schema, boundary.leaf_bytes))

    def _convert(self, machine: StateMachine, boundary: Boundary, slot: int) -> Iterator[None]:
        blueprint = self._require_blueprint()
        tree = yield from self.tree_of(machine, boundary)
        chunks = tree.snapshot()
        if isinstance(machine, Combined) and machine.has_objects:
            yield from machine.record_host.rewrite_calls(partial(named, type(machine.own)))
            # Old calls have also set timers and queued jobs, on which records will build.
            chunks = chain(chunks, machine.objects.snapshot())
        stored.prepare(machine)
        digest = blake2b(digest_size=DIGEST_BYTES)
        for chunk in chunks:
            digest.update(chunk)
            yield
        if (own := stored.disk_machine_in(machine)) is not None:
            digest.update((yield from receipts_of(own).digest_at_boundary()))
        recorded = Recorded(tree)
        recorded.conversion = Conversion(slot, digest.digest())
        recorded.attach(machine, blueprint)

    def seal(self, machine: StateMachine, seal: Seal) -> None:
        """Let records follow. Raises `SwitchError` unless this node has the quorum's state."""
        recorded = recorded_of(machine)
        if recorded is None or recorded.conversion is None or recorded.is_sealed:
            return
        conversion = recorded.conversion
        if conversion.digest != seal.digest:
            self.has_other_digest = True
            if not self.accepts_other_digest:
                raise SwitchError(
                    f"this node's state of {name_of(own_machine(machine))} differs from the one "
                    f"that a quorum has converted in slot {conversion.slot}. The data directory "
                    "is intact. Run `paxos repair --from MEMBER` for this node, which keeps a "
                    "copy of its state, and start it again"
                )
        recorded.conversion = replace(conversion, is_sealed=True)

    def restore(self, machine: StateMachine, chunks: Iterator[bytes]) -> None:
        """Load the chunks of a snapshot into a new machine. Any thread may call this."""
        head = list(islice(chunks, 1))
        chunks = chain(head, chunks)
        if head and head[0].startswith(HEAD):
            self._restore_records(machine, chunks)
        elif head and not head[0].startswith(OBJECTS_MARK) and self.why_no_replay:
            raise SwitchError(self.why_no_replay)
        else:
            machine.restore(chunks)

    def _restore_records(self, machine: StateMachine, chunks: Iterator[bytes]) -> None:
        blueprint = self._require_blueprint()
        first_of_objects: list[bytes] = []
        recorded, database = Recorded.restore(_until_objects(chunks, first_of_objects))
        recorded.attach(machine, blueprint)
        if (database is None) != (recorded.receipts is None):
            base = "TypedStateMachine" if database is None else "SQLiteStateMachine"
            raise SwitchError(f"this state belongs to a subclass of {base}: start with that class")
        if database is not None and recorded.receipts is not None:
            recorded.receipts.restore(database)
        if isinstance(machine, Combined):
            machine.restore(chain(first_of_objects, chunks))

    def _require_blueprint(self) -> Blueprint:
        if self.blueprint is None:
            raise SwitchError(
                "this cluster runs each command on its leader only, and cannot go back to running "
                f"them on every node. But {self.why_classic}"
            )
        return self.blueprint


def is_own_active(machine: StateMachine) -> bool:
    """Whether calls reach the user's class. One that was added to a log waits for activation."""
    return not isinstance(machine, Combined) or machine.has_own


def _until_objects(chunks: Iterable[bytes], first_of_objects: list[bytes]) -> Iterator[bytes]:
    for chunk in chunks:
        if chunk.startswith(OBJECTS_MARK):
            first_of_objects.append(chunk)
            return
        yield chunk
