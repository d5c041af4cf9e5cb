"""Snapshots of a replica: a stream of chunks, and a description with its metadata.

The stream is cut into chunks of equal size, so a transfer can resume at any chunk, and heartbeats
can be sent between chunks. The description holds the digest of the whole stream, so a snapshot is
accepted or rejected as a whole.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from enum import Enum
from hashlib import blake2b
from typing import Annotated, Final, NamedTuple, Self, TypeAlias

from msgspec import Meta
from msgspec.msgpack import Encoder
from msgspec.structs import astuple, replace

from paxos.codec._decision import UNREADABLE, MalformedError
from paxos.codec._decoders import msgpack_decoder
from paxos.errors import FaultError, MisuseError
from paxos.immutable import Immutable
from paxos.log.entries import Configuration, Configurations
from paxos.messages import Number
from paxos.state_machine._calls.journals import follow_log
from paxos.state_machine._calls.sessions import SessionLimits
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._errors import CommandError, MachineError, is_from_signal, words
from paxos.state_machine._levels import LEVEL_1, split_level, with_level

DESCRIPTION_VERSION: Final = 1
"""The format version of snapshot descriptions and streams."""

_PARTIAL_VERSION: Final = 2
"""The version of a description with `is_partial`. It has the same fields, and is never sent."""

CHUNK_BYTES: Final = 1 << 18
"""The size of each chunk in bytes, except the last. At 10 MB/s, a chunk delays a heartbeat by at
most 26 ms. A message with one chunk stays within the message size limit.
"""

DIGEST_BYTES: Final = 32

MAX_STEPS: Final = 10_000
"""The maximum number of pending membership changes. Far fewer are ever needed; the limit keeps a
corrupt description from exhausting memory.
"""

_HEADER_BYTES = 5  # the kind, and the length of the part


class SnapshotError(FaultError):
    """A snapshot was rejected. The replica's state is unchanged."""


class PartKind(Enum):
    """The kinds of parts in a snapshot stream, in the order in which they appear."""

    SESSIONS = 1
    MACHINE = 2


class Description(Immutable):
    """A snapshot's metadata."""

    chosen_below: int
    """The snapshot contains the effects of all slots below this one."""

    configurations: Configurations
    """The membership from slot `chosen_below` on."""

    active_version: int
    """The version of the commands that the cluster has activated."""

    limits: SessionLimits

    log_digest: bytes
    """The digest of all entries and results below `chosen_below`."""

    state_digest: bytes
    """The digest of the stream. Equal on all nodes that have applied the same slots."""

    size: int
    """The length of the stream in bytes."""

    is_partial: bool = False
    """Whether the stream only refers to a state that the machine keeps on this node's disk."""

    format_level: int = LEVEL_1
    """The format level that the log has switched to. A release that lacks it refuses the snapshot.
    """

    @property
    def chunks(self) -> int:
        """The number of chunks."""
        return (self.size + CHUNK_BYTES - 1) // CHUNK_BYTES


class _VersionAndLevel(NamedTuple):  # msgspec crashes on `Number | tuple[Number, Number]`
    version: Number
    level: Number


_Digest: TypeAlias = Annotated[bytes, Meta(min_length=DIGEST_BYTES, max_length=DIGEST_BYTES)]
_Steps: TypeAlias = Annotated[tuple[tuple[Number, Configuration], ...], Meta(max_length=MAX_STEPS)]
_Active: TypeAlias = Number | _VersionAndLevel
"""The active version and the format level: as a pair, unless `with_level` can combine them.

A client of 0.12.0 copies a combined number into its backups, which so keep their level.
"""

_Wire: TypeAlias = tuple[Number, Number, _Steps, _Active, SessionLimits, _Digest, _Digest, Number]
"""The version, and the fields of a `Description` in their order."""

_encode = Encoder().encode
_descriptions = msgpack_decoder(_Wire)


def encode_description(description: Description) -> bytes:
    """Encode a description, with a checksum. Raises `MisuseError` if it is invalid."""
    below, configurations, active_version, *rest, is_partial, level = astuple(description)
    combined = with_level(active_version, level)
    active = (active_version, level) if combined is None else combined
    version = _PARTIAL_VERSION if is_partial else DESCRIPTION_VERSION
    content = _encode((version, below, configurations.steps, active, *rest))
    data = _checksum(content) + content
    try:
        decode_description(data)
    except MalformedError as error:
        raise MisuseError(f"this description cannot be encoded: {error}") from error
    return data


def decode_description(data: bytes) -> Description:
    """Decode a description. Raises only `MalformedError`."""
    checksum = data[:DIGEST_BYTES]
    content = data[DIGEST_BYTES:]
    if checksum != _checksum(content):
        raise MalformedError(f"{len(data)} bytes are not a snapshot description, or are damaged")
    try:
        fields = _descriptions.decode(content)
    except (MisuseError, *UNREADABLE) as error:
        raise MalformedError(f"invalid snapshot description: {error}") from error
    version, chosen_below, steps, active, limits, log_digest, state_digest, size = fields
    if version not in {DESCRIPTION_VERSION, _PARTIAL_VERSION}:
        raise MalformedError(
            f"unsupported snapshot version {version}: this library reads versions "
            f"{DESCRIPTION_VERSION} and {_PARTIAL_VERSION}"
        )
    active_version, level = active if isinstance(active, tuple) else split_level(active)
    return Description(
        chosen_below,
        Configurations(steps),
        active_version,
        limits,
        log_digest,
        state_digest,
        size,
        is_partial=version == _PARTIAL_VERSION,
        format_level=level,
    )


class Digest:
    """The digest of a stream, and its length."""

    def __init__(self) -> None:
        self._hash = blake2b(digest_size=DIGEST_BYTES)
        self.size = 0

    def add(self, chunk: bytes) -> None:
        """Add the next chunk."""
        self._hash.update(chunk)
        self.size += len(chunk)

    def value(self) -> bytes:
        """Return the digest of all chunks so far."""
        return self._hash.digest()


def digest_of(chunks: Iterable[bytes]) -> Digest:
    """Return the digest of a whole stream."""
    digest = Digest()
    for chunk in chunks:
        digest.add(chunk)
    return digest


def chunks_of(parts: Iterable[tuple[PartKind, bytes]]) -> Iterator[bytes]:
    """Join the parts into one stream, and yield it in chunks."""
    stream = bytearray()
    for kind, part in parts:
        stream.append(kind.value)
        stream += len(part).to_bytes(_HEADER_BYTES - 1, "big")
        stream += part
        while len(stream) >= CHUNK_BYTES:
            yield bytes(stream[:CHUNK_BYTES])
            del stream[:CHUNK_BYTES]
    if stream:
        yield bytes(stream)


def parts_in(chunks: Iterable[bytes]) -> Iterator[tuple[PartKind, bytes]]:
    """Yield the parts of a stream. Raises `MalformedError` for an unknown or incomplete part."""
    stream = bytearray()
    for chunk in chunks:
        stream += chunk
        while len(stream) >= _HEADER_BYTES:
            end = _HEADER_BYTES + int.from_bytes(stream[1:_HEADER_BYTES], "big")
            if len(stream) < end:
                break
            yield _kind(stream[0]), bytes(stream[_HEADER_BYTES:end])
            del stream[:end]
    if stream:
        raise MalformedError(f"the snapshot is truncated {len(stream)} bytes into a part")


def machine_parts(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the chunks that the machine's `snapshot` produced."""
    return (part for kind, part in parts_in(chunks) if kind is PartKind.MACHINE)


def _kind(number: int) -> PartKind:
    try:
        return PartKind(number)
    except ValueError:
        raise MalformedError(f"unknown snapshot part kind {number}") from None


def _checksum(content: bytes) -> bytes:
    return blake2b(content, digest_size=DIGEST_BYTES).digest()


class SnapshotStream:
    """A snapshot in progress: an iterator over its chunks, with a `description` at the end."""

    def __init__(
        self,
        stream: Iterator[bytes],
        metadata: Description,
        on_end: Callable[[Description | None, list[bytes]], None],
        *,
        keeps: bool,
    ) -> None:
        """Wrap a stream. `on_end` receives the description, and all chunks if `keeps` is set."""
        self._stream = stream
        self._metadata = metadata
        self._on_end = on_end
        self._kept: list[bytes] | None = [] if keeps else None
        self._digest = Digest()
        self._description: Description | None = None
        self._closed = False

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> bytes:
        """Return the next chunk. Raises `MachineError` if the machine fails."""
        if self._closed:
            raise MisuseError("this snapshot was closed: take a new one")
        try:
            chunk = next(self._stream)
        except StopIteration:
            self._finish()
            raise
        except BaseException as error:
            self.close()
            if is_from_signal(error):
                raise
            raise MachineError(f"the machine's snapshot failed: {words(error)}") from error
        self._digest.add(chunk)
        if self._kept is not None:
            self._kept.append(chunk)
        return chunk

    @property
    def description(self) -> Description:
        """The snapshot's metadata. Raises `MisuseError` until the last chunk has been read."""
        if self._description is None:
            raise MisuseError("the description is not ready: read all chunks first")
        return self._description

    def close(self) -> None:
        """Abandon the snapshot if it is incomplete, so that the replica can continue."""
        if self._description is None and not self._closed:
            self._closed = True
            self._on_end(None, [])
            # Both refer to what the machine keeps for this snapshot.
            del self._stream, self._on_end

    def _finish(self) -> None:
        if self._description is None:
            digest = self._digest
            self._description = replace(
                self._metadata, state_digest=digest.value(), size=digest.size
            )
            self._on_end(self._description, self._kept or [])


class Savepoint[M: StateMachine]:
    """A snapshot and the commands applied since. It provides undo for machines without any."""

    def __init__(
        self,
        make: Callable[[], M],
        version: int = 1,
        chunks: Iterable[bytes] | None = None,
        steps: Iterable[bytes | int] = (),
    ) -> None:
        """Start from the chunks of a snapshot, or from a new machine."""
        self.steps = [*steps]
        """The commands that were applied since, and the versions that were activated."""

        self._make = make
        self._version = version
        self._chunks = None if chunks is None else [*chunks]

    def restored(self) -> M:
        """Rebuild the machine in its current state. This takes as long as a restart.

        Raises `SnapshotError` if the machine's `restore` loses data.
        """
        machine = self._make()
        machine.active_version = self._version
        follow_log(machine, origin=None)
        if self._chunks is not None:
            machine.restore(machine_parts(self._chunks))
            is_same = [*machine.snapshot()] == [*machine_parts(self._chunks)]
            if not is_same and not machine.has_converted(machine_parts(self._chunks)):
                raise SnapshotError("the restored machine's snapshot differs: check `restore`")
        for step in self.steps:
            if isinstance(step, int):  # a version was activated; any other step is a command
                machine.active_version = step
            else:
                with suppress(CommandError):
                    machine.apply(step)
        return machine


MAX_COMPARED: Final = 1 << 20
"""The largest state in bytes that is read in one step, to compare it."""
