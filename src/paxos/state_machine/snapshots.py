"""Snapshots of a replica: chunks of bytes, and a description of them.

The chunks are one stream, cut into equal pieces. So a transfer can resume at any chunk, and
heartbeats can be sent between two chunks. The description holds the digest of the whole stream, so
a snapshot is accepted or refused as a whole.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from enum import Enum
from hashlib import blake2b
from itertools import combinations
from typing import Annotated, Final, Generic, Self, TypeAlias, TypeVar

from msgspec import Meta
from msgspec.msgpack import Decoder, Encoder
from msgspec.structs import astuple, replace

from paxos.codec.decision import UNREADABLE, MalformedError, Number
from paxos.errors import FaultError, MisuseError
from paxos.immutable import Immutable
from paxos.log.entries import Configuration, Configurations
from paxos.state_machine.application import Call, CommandError, MachineError, StateMachine
from paxos.state_machine.errors import is_of_signal, words
from paxos.state_machine.sessions import SessionLimits

M = TypeVar("M", bound=StateMachine)

DESCRIPTION_VERSION: Final = 1
"""The version of descriptions, and of the streams that they describe."""

CHUNK_BYTES: Final = 1 << 18
"""The size of each chunk in bytes, except the last. At 10 MB a second, one takes 26 ms, which is
the longest that a heartbeat waits behind it. A message with one chunk stays within the limit of all
messages."""

DIGEST_BYTES: Final = 32

MAX_STEPS: Final = 10_000
"""The most configurations that may wait to take effect. Far fewer are ever needed; the limit keeps
a broken description from filling the memory."""

_HEADER_BYTES = 5  # the kind, and the length of the part


class SnapshotError(FaultError):
    """This snapshot is refused as a whole. The replica's state has not changed."""


class PartKind(Enum):
    """The kinds of parts in a stream. They come in this order."""

    SESSIONS = 1
    MACHINE = 2


class Description(Immutable):
    """The contents of a snapshot."""

    chosen_below: int
    """The snapshot contains the effects of all slots below this one."""

    configurations: Configurations
    """The members that decide in slot `chosen_below` and after it."""

    active_version: int
    """The version of the commands that the log has activated."""

    limits: SessionLimits

    log_digest: bytes
    """The digest of all entries and answers below."""

    state_digest: bytes
    """The digest of the stream. Equal on all nodes that have applied the same slots."""

    size: int
    """The length of the stream in bytes."""

    @property
    def chunks(self) -> int:
        """The number of chunks."""
        return -(-self.size // CHUNK_BYTES)


_Digest: TypeAlias = Annotated[bytes, Meta(min_length=DIGEST_BYTES, max_length=DIGEST_BYTES)]
_Steps: TypeAlias = Annotated[tuple[tuple[Number, Configuration], ...], Meta(max_length=MAX_STEPS)]
_Wire: TypeAlias = tuple[Number, Number, _Steps, Number, SessionLimits, _Digest, _Digest, Number]
"""The version, and the fields of a `Description` in their order."""

_encode = Encoder().encode
_descriptions = Decoder(_Wire)


def encode_description(description: Description) -> bytes:
    """Encode a description, with a checksum. Raises `MisuseError` if it could not be decoded."""
    below, configurations, *rest = astuple(description)
    content = _encode((DESCRIPTION_VERSION, below, configurations.steps, *rest))
    data = _seal(content) + content
    try:
        decode_description(data)
    except MalformedError as error:
        raise MisuseError(f"this description cannot be encoded: {error}") from error
    return data


def decode_description(data: bytes) -> Description:
    """Decode a description. Raises only `MalformedError`."""
    seal, content = data[:DIGEST_BYTES], data[DIGEST_BYTES:]
    if seal != _seal(content):
        raise MalformedError(f"{len(data)} bytes that are not a description, or are damaged")
    try:
        version, below, steps, active, limits, log, state, size = _descriptions.decode(content)
    except (MisuseError, *UNREADABLE) as error:
        raise MalformedError(f"a description that does not fit the format: {error}") from error
    if version != DESCRIPTION_VERSION:
        raise MalformedError(
            f"a snapshot of version {version}; this library reads {DESCRIPTION_VERSION}"
        )
    return Description(below, Configurations(steps), active, limits, log, state, size)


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
        stream += kind.value.to_bytes(1, "big") + len(part).to_bytes(_HEADER_BYTES - 1, "big")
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
        raise MalformedError(f"the stream ends within a part: {len(stream)} bytes of it are here")


def machine_parts(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the chunks that a machine's `snapshot` gave."""
    return (part for kind, part in parts_in(chunks) if kind is PartKind.MACHINE)


def _kind(number: int) -> PartKind:
    try:
        return PartKind(number)
    except ValueError:
        raise MalformedError(f"a part of kind {number}") from None


def _seal(content: bytes) -> bytes:
    return blake2b(content, digest_size=DIGEST_BYTES).digest()


class SnapshotStream:
    """A snapshot that is being taken: an iterator over its chunks, then a description."""

    def __init__(
        self,
        stream: Iterator[bytes],
        begun: Description,
        ended: Callable[[Description | None, list[bytes]], None],
        *,
        keeps: bool,
    ) -> None:
        """Take this stream. `ended` gets the description, and all chunks if it `keeps` them."""
        self._stream = stream
        self._begun = begun
        self._ended = ended
        self._kept: list[bytes] | None = [] if keeps else None
        self._digest = Digest()
        self._description: Description | None = None
        self._closed = False

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> bytes:
        """Return the next chunk. Raises `MachineError` if the machine fails."""
        if self._closed:
            raise MisuseError("this snapshot was given up: take another")
        try:
            chunk = next(self._stream)
        except StopIteration:
            self._finish()
            raise
        except BaseException as error:
            self.close()
            if is_of_signal(error):
                raise
            raise MachineError(f"the machine's snapshot failed: {words(error)}") from error
        self._digest.add(chunk)
        if self._kept is not None:
            self._kept.append(chunk)
        return chunk

    @property
    def description(self) -> Description:
        """The description of the snapshot. Raises `MisuseError` before the last chunk is taken."""
        if self._description is None:
            raise MisuseError("the description comes last: take all chunks first")
        return self._description

    def close(self) -> None:
        """Give up the snapshot, unless it is complete. The replica may go on."""
        if self._description is None and not self._closed:
            self._closed, self._stream = True, iter(())  # frees what the machine keeps for it
            self._ended(None, [])

    def _finish(self) -> None:
        if self._description is None:
            digest = self._digest
            self._description = replace(self._begun, state_digest=digest.value(), size=digest.size)
            self._ended(self._description, self._kept or [])


class Savepoint(Generic[M]):
    """The way back for a machine that cannot undo a command: a snapshot, and the commands since."""

    def __init__(
        self,
        make: Callable[[], M],
        version: int = 1,
        chunks: Iterable[bytes] | None = None,
        steps: Iterable[bytes | int] = (),
    ) -> None:
        """Begin with the chunks of a snapshot, or with a new machine."""
        self.steps = [*steps]
        """The commands that were applied since, and the versions that were activated."""

        self._make = make
        self._version = version
        self._chunks = None if chunks is None else [*chunks]

    def restored(self) -> M:
        """Return a new machine in the present state. That takes as long as a restart.

        Raises `SnapshotError` if the machine's `restore` loses something.
        """
        machine = self._make()
        machine.active_version = self._version
        if self._chunks is not None:
            machine.restore(machine_parts(self._chunks))
            is_same = [*machine.snapshot()] == [*machine_parts(self._chunks)]
            if not is_same and not machine.has_converted(machine_parts(self._chunks)):
                raise SnapshotError("the restored machine yields another snapshot: check `restore`")
        for step in self.steps:
            if isinstance(step, int):
                machine.active_version = step
            else:
                with suppress(CommandError):
                    machine.apply(step)
        return machine


MAX_COMPARED: Final = 1 << 20
"""The largest state in bytes whose digest is computed for `STATE_DIGESTS`."""

STATE_DIGESTS: Final[Call[dict[int, bytes]]] = Call(
    "state digests", "query", b"\0digests of the whole state", Decoder(dict[int, bytes])
)
"""A query that replicas answer themselves: the digest of the whole state, by slot. It shows a
difference that no answer has revealed. Ask each node with `stale=True`. Older nodes do not know it.
The slot is negated unless the state is small: see `Replica._state_digests`.
"""


APPLIED_BELOW: Final[Call[int]] = Call("applied below", "query", b"\0applied below", Decoder(int))
"""A query that replicas answer themselves: below which slot everything is applied. So the answer to
a fresh one holds for all commands that were acknowledged before. Older nodes do not know it."""


def differing(digests: Mapping[str, Mapping[int, bytes]]) -> list[tuple[str, str]]:
    """Return the pairs of nodes whose states differed after the same slots."""
    return [
        (one, other)
        for one, other in combinations(digests, 2)
        if any(digests[other].get(slot, each) != each for slot, each in digests[one].items())
    ]
