"""Checksums of a machine's state, which can be compared between two versions of its class.

The digest of a snapshot cannot: it changes with the encoding of any attribute, and includes cached
results. So each attribute gets its own checksum, under a key that identifies its schema. Only
checksums with equal keys are compared. They detect accidents, for which CRC-32 is enough.
"""

from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import suppress
from inspect import getattr_static
from math import inf
from typing import Final, NamedTuple, TypeAlias
from weakref import WeakKeyDictionary
from zlib import crc32

from msgspec import msgpack

from paxos._history.running_rules import hosts_machines
from paxos.state_machine._calls.combined import OBJECTS, OWN, components_of, own_machine
from paxos.state_machine._classes.application import (
    MachineMethod,
    StateMachine,
    TypedStateMachine,
    name_of,
)
from paxos.state_machine._classic.classes import classic_of
from paxos.state_machine._classic.shapes import ClassicShape
from paxos.state_machine._database.storage import LOCAL_HEAD
from paxos.state_machine._declarations.backing import BACKING, HEAD
from paxos.state_machine._disk.machine import DiskStateMachine
from paxos.state_machine._disk.receipts import PARTIAL_HEAD
from paxos.state_machine._errors import MachineError, is_from_signal, words
from paxos.state_machine._inspection.type_checksums import meanings_in, schema_of
from paxos.state_machine._types.versions import OBJECTS_MARK


class Key(NamedTuple):
    """A part of a state: an attribute, the shared objects, or all of an untyped machine."""

    name: str
    schema: int

    @property
    def component(self) -> str:
        """`OWN` or `OBJECTS`."""
        return OBJECTS if self.name == OBJECTS else OWN


Checksums: TypeAlias = dict[Key, int]

DATABASE: Final = "the database"
"""The name of the `Key` of all rows in a storage."""

COMMAND_COUNT: Final = "the number of commands"
"""The name of the `Key` that a sample has in place of the rows. It is no part of `part_names`."""

_OBJECTS_KEY: Final = Key(OBJECTS, schema=0)
_STORAGE_KEYS: Final = {
    PARTIAL_HEAD: Key(COMMAND_COUNT, schema=0),
    b"": Key(DATABASE, schema=0),
}
"""The parts of a `DiskStateMachine`. Their format does not depend on the version of its code."""

_RECORDED_STORAGE_KEYS: Final = {HEAD: Key("the position in the log", schema=0), **_STORAGE_KEYS}

STEP_BYTES: Final = 256 << 10

_EMPTY_VALUES: Final[tuple[object, ...]] = (None, False, 0, 0.0, "", b"", [], {})

_keys_by_class = WeakKeyDictionary[type, dict[int, dict[bytes, Key]]]()
"""The results of `_keys_of`, by class and active version."""


class Checksummer:
    """Computes the checksums of one state from the chunks of its snapshot."""

    def __init__(self, machine: StateMachine) -> None:
        self.checksums: Checksums = {}
        self.sizes: dict[str, int] = {OWN: 0, OBJECTS: 0}
        """The bytes of each component so far."""

        components = components_of(machine)
        own = components.get(OWN)
        self._has_objects = OBJECTS in components
        self._has_storage = isinstance(own, DiskStateMachine)
        self._keys = {} if own is None else _keys_of(own)

    def tap(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Pass on the chunks of the whole machine, and add each one."""
        for chunk in chunks:
            if self._has_objects and chunk[:1] == OBJECTS_MARK:
                self._add(OBJECTS, chunk[1:])
            else:
                self._add(OWN, chunk)
            yield chunk

    def completed(self) -> Checksums:
        """Return the checksums after the last chunk. A user's `snapshot` may have yielded none."""
        whole = self._keys.get(b"")
        return self.checksums if whole is None else {whole: 0} | self.checksums

    def read(self, component: str, machine: StateMachine, max_bytes: float = inf) -> None:
        """Add the attributes of a component, until they exceed `max_bytes`.

        Raises `MachineError`, and adds nothing, if the machine cannot take a snapshot.
        """
        for _ in self.read_in_steps(component, machine, max_bytes):
            pass

    @hosts_machines
    def read_in_steps(
        self, component: str, machine: StateMachine, max_bytes: float = inf
    ) -> Iterator[None]:
        """Like `read`, but pause after each `STEP_BYTES`. Nothing may be applied meanwhile."""
        require_readable(machine)
        before = dict(self.checksums)
        pause_at = STEP_BYTES
        try:
            chunks = iter(machine.snapshot())
            for chunk in chunks:
                key = self._add(component, chunk)
                if self.sizes[component] > max_bytes:
                    del self.checksums[key]  # it may be incomplete
                    self.sizes[component] += finish_snapshot(machine, chunks)
                    return
                if self.sizes[component] >= pause_at:
                    pause_at = self.sizes[component] + STEP_BYTES
                    yield
        except GeneratorExit:
            raise
        except BaseException as error:
            self.checksums = before
            if is_from_signal(error):
                raise
            raise MachineError(f"the machine's snapshot failed: {words(error)}") from error

    def _add(self, component: str, chunk: bytes) -> Key:
        key = self._own_key(chunk) if component == OWN else _OBJECTS_KEY
        is_local = self._has_storage and key.name == DATABASE and chunk.startswith(LOCAL_HEAD)
        if not is_local:
            self.checksums[key] = crc32(chunk, self.checksums.get(key, 0))
        self.sizes[component] += len(chunk)
        return key

    def _own_key(self, chunk: bytes) -> Key:
        for head, key in self._keys.items():
            if chunk[: len(head)] == head:
                return key
        return Key(OWN, schema=0)


def checksums_of(
    machine: StateMachine, components: Container[str] = (OWN, OBJECTS), max_bytes: float = inf
) -> Checksums:
    """Return the checksums of up to `max_bytes` of each component. Raises `MachineError`."""
    checksummer = Checksummer(machine)
    for component, part in components_of(machine).items():
        if component in components:
            checksummer.read(component, part, max_bytes)
    return checksummer.checksums


def require_readable(machine: StateMachine) -> None:
    """Raise `MachineError` if a call of `snapshot` could change the state."""
    if isinstance(getattr_static(machine, "snapshot", None), MachineMethod):
        raise MachineError("`snapshot` is a command or query, which a comparison must not run")


def has_own_snapshot(machine: StateMachine) -> bool:
    """Whether `snapshot` runs the user's code."""
    method = type(own_machine(machine)).snapshot
    return method not in (TypedStateMachine.snapshot, DiskStateMachine.snapshot)


def finish_snapshot(machine: StateMachine, rest: Iterator[bytes]) -> int:
    """Read the unwanted rest of a user's `snapshot`, which may hold a lock. Return its size."""
    size = 0
    if has_own_snapshot(machine):
        with suppress(Exception):  # the next real snapshot reports it
            for chunk in rest:
                size += len(chunk)
    return size


def differing_names(one: Mapping[Key, int], other: Mapping[Key, int]) -> list[str]:
    """Return the parts that have the same schema in two states, but different contents."""
    return [key.name for key in one if key in other and one[key] != other[key]]


def incomparable_names(one: Mapping[Key, int], other: Mapping[Key, int]) -> list[str]:
    """Return the parts that have data, but that one of two states lacks or encodes differently."""
    both = {**one, **other}
    both.pop(_STORAGE_KEYS[PARTIAL_HEAD], None)  # from a snapshot at the same slot
    unmatched = [key for key in both if key not in one or key not in other]
    return [key.name for key in unmatched if not _is_empty(key.name, both[key])]


def dropped_names(earlier: Mapping[Key, int], machine: StateMachine) -> list[str]:
    """Return the attributes that had data in an earlier state, but that this class lacks."""
    present = {key.name for key in _keys_of(own_machine(machine)).values()}
    present.add(OWN)  # the name of a tree, which keeps all attributes
    return [
        key.name
        for key, checksum in earlier.items()
        if key.component == OWN and key.name not in present and not _is_empty(key.name, checksum)
    ]


def part_names(machine: StateMachine) -> list[str]:
    """Return the parts that make up the whole state."""
    components = components_of(machine)
    names = [OBJECTS] if OBJECTS in components else []
    if OWN in components:
        keys = _keys_of(components[OWN])
        names += [key.name for head, key in keys.items() if head != PARTIAL_HEAD]
    version = own_machine(machine).active_version
    inactive = [name for name, shape in attributes_in(machine).items() if shape.since > version]
    return [name for name in names if name not in inactive]


def attributes_in(machine: StateMachine) -> Mapping[str, ClassicShape]:
    """Return the attributes of the user's class. Only a class that can be classic has any."""
    own = own_machine(machine)
    if _has_tree(own):
        return {}
    return classic_of(type(own)).attributes if isinstance(own, TypedStateMachine) else {}


def meanings_of(machine: StateMachine) -> dict[str, int]:
    """Return `meanings_in` for all attributes of the user's class."""
    meanings: dict[str, int] = {}
    for name, shape in attributes_in(machine).items():
        meanings |= meanings_in(name, shape.codec.annotation)
    return meanings


def _has_tree(own: StateMachine) -> bool:
    return isinstance(own, TypedStateMachine) and BACKING in vars(own)


def _is_empty(name: str, checksum: int) -> bool:
    return any(checksum == crc32(msgpack.encode((name, empty))) for empty in _EMPTY_VALUES)


def _keys_of(machine: StateMachine) -> dict[bytes, Key]:
    """Return the key of each part of the user's machine, by the first bytes of its chunks."""
    cls = type(machine)
    if issubclass(cls, DiskStateMachine):
        return _RECORDED_STORAGE_KEYS if _has_tree(machine) else _STORAGE_KEYS
    if not issubclass(cls, TypedStateMachine) or cls.snapshot is not TypedStateMachine.snapshot:
        return {b"": Key(name_of(machine), schema=machine.version)}
    if _has_tree(machine):  # its bytes are the same with any code
        return {b"": Key(name_of(machine), schema=0)}
    version = machine.active_version
    by_version = _keys_by_class.setdefault(cls, {})
    if version not in by_version:
        keys: dict[bytes, Key] = {}
        for name, shape in attributes_in(machine).items():
            keys[shape.head] = Key(name, schema_of(shape.codec.annotation, version))
        by_version[version] = keys
    return by_version[version]
