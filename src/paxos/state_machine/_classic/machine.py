"""Runs the encoded calls of a machine whose state is in its own attributes, and snapshots it.

Every node applies the same commands in the same order. So all nodes reach the same state if the
machine is deterministic: the same command on the same state gives the same new state and result, in
every process and on every host (Schneider, *Implementing Fault-Tolerant Services Using the State
Machine Approach*, 1990). `docs/reference/classic-machines.md` lists what that rules out.
"""

from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Any, Final

import msgspec

from paxos.codec._decoders import type_info
from paxos.errors import MisuseError
from paxos.state_machine._classic.chunking import encode_lazily
from paxos.state_machine._classic.classes import ClassicClass, classic_of
from paxos.state_machine._classic.inactive import watch_inactive_parts
from paxos.state_machine._classic.joining import Strings, hold_parts, join_parts
from paxos.state_machine._classic.shapes import ClassicShape
from paxos.state_machine._classic.undo import tracker_of
from paxos.state_machine._declarations.positions import by_position
from paxos.state_machine._types.versions import loses

_ADVICE: Final = (
    "start the code that wrote it. If the class is to run on the leader only, edit it after its "
    "conversion"
)


def start_tracking(machine: Any) -> None:
    """Give containers with undo to an instance of a class that runs once, if it has none yet."""
    tracker = tracker_of(machine)
    if tracker.is_tracking:
        return
    tracker.track(classic_of(type(machine)).attributes)
    tracker.adopt_attributes(machine.__dict__)
    if tracker.journal.incidents is not None:
        watch_inactive_parts(tracker, machine.__dict__)


class ClassicBacking:
    """Implements the methods of `TypedStateMachine` that have these names."""

    def __init__(self, machine: Any, classic: ClassicClass) -> None:
        start_tracking(machine)
        self._machine = machine
        self._classic = classic

    def apply(self, payload: bytes) -> bytes:
        """Run a command."""
        operation, arguments = self._classic.commands.decode(payload, self._machine.active_version)
        return by_position(operation.run, self._machine, arguments)

    def query(self, payload: bytes) -> bytes:
        """Run a query."""
        operation, arguments = self._classic.queries.decode(payload, self._machine.active_version)
        return operation.run(self._machine, arguments)

    def snapshot(self) -> Iterator[bytes]:
        """Yield the attributes in the order of their annotations, large ones in parts."""
        machine = self._machine
        version = machine.active_version
        attributes = [
            (shape, getattr(machine, name))
            for name, shape in self._classic.attributes.items()
            if shape.since <= version  # older code must yield the same chunks
        ]
        journal = tracker_of(machine).journal
        return encode_lazily(attributes, version, journal, stays=machine.snapshot_is_stable)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Load the attributes that the chunks have."""
        values: dict[str, Any] = {}
        tracker = tracker_of(self._machine)
        strings: Strings = {}
        for shape, parts in self._parts(chunks):
            values[shape.name] = hold_parts(shape, parts, strings, tracker.journal)
        for name, value in values.items():
            setattr(self._machine, name, value)
        tracker.accept(self._machine.__dict__)

    def check_nothing_lost(self, chunks: Iterable[bytes]) -> None:
        """Raise `MisuseError` if the chunks have data that the restored state lacks."""
        machine = self._machine
        for shape, parts in self._parts(chunks):
            stored = join_parts(type_info(shape.codec.annotation), parts)
            restored = shape.codec.encode(getattr(machine, shape.name), machine.active_version)
            if restored == stored:
                continue
            if loses(msgspec.msgpack.decode(stored), msgspec.msgpack.decode(restored)):
                raise MisuseError(
                    f"{shape.name} has fields that this code does not know: {_ADVICE}"
                )

    def _parts(self, chunks: Iterable[bytes]) -> Iterator[tuple[ClassicShape, list[bytes]]]:
        """Yield the shape and the encoded parts of each attribute.

        Unknown attributes are skipped if they are empty, and raise `MisuseError` otherwise.
        """
        # Each chunk starts with a *head*, which encodes the name of its attribute.
        shapes = {shape.head: shape for shape in self._classic.attributes.values()}

        def head_of(chunk: bytes) -> bytes | None:
            return next(filter(chunk.startswith, shapes), None)

        for head, group in groupby(chunks, head_of):
            if head is not None:
                yield shapes[head], [chunk[len(head) :] for chunk in group]
                continue
            for name, value in map(msgspec.msgpack.decode, group):
                if value:
                    raise MisuseError(f"this code does not know the attribute {name}: {_ADVICE}")
