"""The commands in the log, and their results.

They are msgpack, not protobuf: replicas compare digests of commands and results, and protobuf does
not promise the same bytes in every release. Tags and field order are a stored format.
"""

from collections.abc import Callable
from enum import IntEnum
from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta, Struct

from paxos_etcd.mvcc import Record

Int64: TypeAlias = Annotated[int, Meta(ge=-(1 << 63), le=(1 << 63) - 1)]


class Message(Struct, array_like=True, frozen=True):
    """The base of everything that enters the log."""


class Target(IntEnum):
    """The field that a comparison reads."""

    VERSION, CREATE, MOD, VALUE, LEASE = range(5)


class Operator(IntEnum):
    """How a comparison compares."""

    EQUAL, GREATER, LESS, NOT_EQUAL = range(4)


class Compare(Message, frozen=True):
    """A condition on every key in a range. `value` is for `Target.VALUE`, otherwise `number`."""

    key: bytes
    range_end: bytes
    target: Target
    operator: Operator
    number: int = 0
    value: bytes = b""


class Get(Message, tag="get", frozen=True):
    """A read in a transaction. Replicas only check its revision: the serving node does the read."""

    revision: int = 0


class Put(Message, tag="put", frozen=True):
    """Set a key."""

    key: bytes
    value: bytes = b""
    lease: Int64 = 0
    ignore_value: bool = False
    ignore_lease: bool = False


class Delete(Message, tag="delete", frozen=True):
    """Delete a key or a range."""

    key: bytes
    range_end: bytes = b""


class Txn(Message, tag="txn", frozen=True):
    """Run `success` if all comparisons hold, otherwise `failure`. Every write is one of these."""

    compare: tuple[Compare, ...] = ()
    success: tuple[Operation, ...] = ()
    failure: tuple[Operation, ...] = ()


class Grant(Message, tag="grant", frozen=True):
    """Create a lease of `ttl` seconds."""

    lease: Int64
    ttl: Int64


class Renew(Message, tag="renew", frozen=True):
    """Give a lease a new serial number, which restarts its countdown on every node."""

    lease: int


class Revoke(Message, tag="revoke", frozen=True):
    """End a lease, and delete its keys. With a `serial`, only if it has not been renewed since."""

    lease: int
    serial: int | None = None


class Compact(Message, tag="compact", frozen=True):
    """Refuse reads and new watches before this revision. `Sweep` frees the memory later."""

    revision: int


class Sweep(Message, tag="sweep", frozen=True):
    """Free a bounded part of the compacted history before this revision."""

    revision: int


class Lead(Message, tag="lead", frozen=True):
    """A leader announces its ballot. A new one increments the term, which clients expect."""

    ballot: str


class Advertise(Message, tag="advertise", frozen=True):
    """A node publishes its client URL for the member list."""

    node_id: str
    url: str


class Piece(Message, tag="piece", frozen=True):
    """A part of a command that is too large for an entry. A node uploads one command at a time."""

    node_id: str
    upload: int
    data: bytes
    is_first: bool
    is_last: bool


class Alarm(Message, tag="alarm", frozen=True):
    """An operator raises or clears a NOSPACE alarm. Since version 2."""

    member_id: int
    is_active: bool


class Import(Message, tag="import", frozen=True):
    """A batch of another store's data, for a store that was never written to. Since version 2.

    The records are the keys that are older than `compacted`, and then all changes from that
    revision on, in order. Clients are locked out from the first batch until the last.
    """

    import_id: int
    is_first: bool
    is_last: bool
    revision: Int64
    compacted: Int64
    term: int
    leases: tuple[tuple[Int64, Int64], ...]
    """Pairs of an ID and a TTL."""

    records: tuple[Record, ...]


class Stage(IntEnum):
    """How far a registered member has come."""

    JOINING = 0
    """It asks for a vote as soon as it has caught up."""

    LEARNER = 1
    """It waits to be promoted."""

    SETTLED = 2
    """It is a member if it has a vote. Otherwise, it was removed."""


class Registration(Message, frozen=True):
    """A member as etcd's API knows it. Its name and incarnation are empty until it has started."""

    member_id: Annotated[int, Meta(ge=0)]
    stage: Stage
    address: str
    name: str = ""
    incarnation: str = ""


class Register(Message, tag="register", frozen=True):
    """Replace the registrations, if they are still the expected ones. Since version 3."""

    expected: tuple[Registration, ...]
    registrations: tuple[Registration, ...]


class Step(Message, frozen=True):
    """What one operation of a transaction did."""

    revision: int
    deleted: int = 0


class Result(Message, frozen=True):
    """The result of a command. It holds no keys or values, so that it fits into the session."""

    revision: int
    changed: bool = False
    """Whether a transaction created `revision`."""

    branches: tuple[bool, ...] = ()
    """Whether each transaction on the path succeeded, outermost first."""

    steps: tuple[Step, ...] = ()
    ttl: int = 0


Operation: TypeAlias = Get | Put | Delete | Txn
Versioned: TypeAlias = Alarm | Import | Register
Command: TypeAlias = (
    Txn | Grant | Renew | Revoke | Compact | Sweep | Lead | Advertise | Piece | Versioned
)

SINCE_VERSION: dict[type[Versioned], int] = {Alarm: 2, Import: 2, Register: 3}

encode = msgspec.msgpack.Encoder().encode
decode_command: Callable[[bytes], Command] = msgspec.msgpack.Decoder(Command).decode
decode_result = msgspec.msgpack.Decoder(Result).decode
decode_seconds: Callable[[bytes], float | None] = msgspec.msgpack.Decoder(float | None).decode
