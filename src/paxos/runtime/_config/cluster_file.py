"""`cluster.toml`: the nodes of a cluster, their addresses, and their quorums.

    cluster = "shop"
    mode = "log"                  # by default, the cluster makes one decision
    secret_file = "shop.secret"   # from `paxos secret shop.secret`

    [nodes.A]
    address = "10.0.0.1:7000"     # where other nodes and clients reach it

docs/reference/cluster-file.md describes all options. Every node must have the same file, except
for `bind`.
"""

import logging
import re
import ssl
from codecs import BOM_UTF8
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import IntEnum
from pathlib import Path
from typing import Annotated, Any, Literal, cast, get_args, get_type_hints

import msgspec
from msgspec import Meta, Struct

from paxos._engine.pacing.defaults import DEFAULT_COMMAND_SECONDS, LARGEST_COMMAND_BYTES
from paxos._redaction import MISPLACED_CREDENTIAL, contains_credential
from paxos.codec._decision import STATE_OVERHEAD
from paxos.codec._decoders import convert, decode_toml
from paxos.codec._log_limits import MAX_ENTRY_BYTES
from paxos.durable.state_file import BLOCK_BYTES, MAX_SLOT_BYTES, capacity
from paxos.errors import MisuseError
from paxos.log.entries import MAX_MEMBERS, Configuration, Limits, Member
from paxos.log.reads import Lease
from paxos.quorum import Quorums
from paxos.runtime._config.address import Address, NodeName
from paxos.runtime._config.network import Network
from paxos.runtime._config.secret import NO_SECRET, client_tls, node_tls, read_secrets
from paxos.runtime._config.sizes import SIZE_HINT, parse_size
from paxos.runtime._config.tls import CLIENT, TLS, TLSFiles, allow_plaintext, trust_tokens
from paxos.runtime._config.tokens import Access
from paxos.runtime._config.typos import typo_in
from paxos.runtime._errors import OtherNodeError
from paxos.state_machine._calls.sessions import REQUEST_OVERHEAD
from paxos.timing import Timing

MAX_FILE_BYTES = 1 << 20

MAX_DOTS = 1000
"""The maximum number of dots per line. Parsing a dotted key takes quadratic time and memory."""

LARGEST_VALUE_BYTES = capacity(MAX_SLOT_BYTES) - STATE_OVERHEAD
"""The largest value that fits in the largest slot of a store."""


class DefaultBytes(IntEnum):
    """The defaults of `value_bytes`. Their type distinguishes them from explicit numbers."""

    DECISION = 3000
    """The durable state fits the smallest store slot, so a save writes one block."""

    LOG = LARGEST_COMMAND_BYTES


DEFAULT_VALUE_BYTES: int = DefaultBytes.DECISION
"""A placeholder that `Cluster` replaces with the default `value_bytes` for its mode."""

DEFAULT_SNAPSHOT_ENTRIES = 10_000
"""The default snapshot interval. Replaying this many entries takes a fraction of a second."""

DEFAULT_CONNECTIONS = 512
"""The default connection limit. Many systems allow only 1024 file descriptors per process."""

log = logging.getLogger("paxos.runtime")

_NAME = re.compile(r"[A-Za-z0-9_.-]{1,64}")

_NODE_HINT = '. Write each node as [nodes.A] with address = "127.0.0.1:7000" below'


@dataclass(frozen=True, slots=True)
class HTTP:
    """Where nodes serve `/livez`, `/readyz` and `/metrics`."""

    host: str = "127.0.0.1"
    """The host at which each node listens."""

    port_offset: int = 1000
    """Added to a node's Paxos port, so that nodes on the same host get different HTTP ports."""

    def at(self, listening: Address) -> Address:
        """Return the HTTP address of a node whose Paxos port is at `listening`."""
        if isinstance(listening, NodeName):
            raise MisuseError(
                f"[http] adds port_offset to a node's port, but {listening.host} has none: remove "
                f'[http], or set bind = "127.0.0.1:7000" under [nodes.{listening.host}]'
            )
        port = listening.port + self.port_offset
        host = f"[{self.host}]" if ":" in self.host else self.host
        try:
            return Address.written(f"{host}:{port}")
        except MisuseError as error:
            raise MisuseError(
                f"in [http], host {self.host!r} and port_offset {self.port_offset} give an "
                f"invalid address for {listening}: the port would be {port}"
            ) from error


@dataclass(frozen=True, slots=True)
class Cluster:
    """The configuration that all nodes of a cluster share."""

    name: str
    addresses: dict[str, Address]
    """The address of each node, sorted by node."""

    quorums: Quorums
    binds: dict[str, Address] = field(default_factory=dict[str, Address])
    """Where a node listens, if that differs from its address."""

    timing: Timing = Timing()
    value_bytes: int = DEFAULT_VALUE_BYTES
    """The maximum size of a proposed value or command: 3,000 bytes, or 260 KiB in log mode."""

    is_log: bool = False
    """Whether the cluster decides a log of values instead of one value."""

    joining: frozenset[str] = frozenset()
    """The nodes that join later instead of being initial members. Log mode only."""

    snapshot_entries: int = DEFAULT_SNAPSHOT_ENTRIES
    """The number of entries after which the next snapshot is taken. Log mode only."""

    lease: Lease | None = None
    """The settings of read leases, or None to disable them. Log mode only."""

    tls: TLSFiles | None = None
    """The certificates, if links use TLS."""

    connections: int = DEFAULT_CONNECTIONS
    """The maximum number of incoming connections per node, from peers and clients."""

    http: HTTP | None = None
    """Where nodes serve health checks and metrics, or None. Log mode only."""

    source: Path | None = field(default=None, compare=False, repr=False)
    """The file that this configuration was read from, if any."""

    access: Access | None = None
    """The settings of access control, or None. It needs `tls`. Log mode only."""

    token_context: ssl.SSLContext | None = field(default=None, compare=False, repr=False)
    """A client's token, as `find_cluster` has loaded it. Clients prefer it to `tls`.

    :meta private:
    """

    network: Network | None = field(default=None, compare=False, repr=False)
    """What replaces TCP, if anything. The library sets it from a `network=` argument."""

    object_bytes: int | None = None
    """The memory that shared objects may take. 0 means no limit, and None a share of the node's."""

    stop_serving_if_diverged: bool = True
    """Whether a node whose replica differs from a quorum stops serving and leading."""

    accept_lost_commands: bool = False
    """Whether a node starts although its class cannot decode a command that once succeeded."""

    accept_changed_replay: bool = False
    """Whether a node starts although its replay differs from the recorded checksums."""

    max_query_seconds: float | None = None
    """How long a query may block its node. None means 5 seconds, or ten `window`s if longer."""

    secret_file: Path | None = None
    """The file with the cluster's secret. Without it and `tls`, `$PAXOS_SECRET` is used, if set."""

    insecure: bool = False
    """Whether a node without a secret or TLS admits other hosts, and other users of its host."""

    max_command_seconds: float = DEFAULT_COMMAND_SECONDS
    """How long a command may run on the leader, before its call fails."""

    machine: str | None = None
    """The file and class for the `paxos` command. The path is relative to the cluster file."""
    history_bytes: int = 0
    """How much of its log a node keeps for `paxos history`, even if a snapshot covers it."""

    def __post_init__(self) -> None:
        if isinstance(self.value_bytes, DefaultBytes):
            default = DefaultBytes.LOG if self.is_log else DefaultBytes.DECISION
            object.__setattr__(self, "value_bytes", default)
        if self.secret_file is not None:  # accept a string, too
            object.__setattr__(self, "secret_file", Path(self.secret_file))
        if self.access is not None and self.tls is None:
            raise MisuseError("[access] builds on mutual TLS: add a [tls] section too")
        for addresses in (self.addresses, self.binds):
            for node_id, address in addresses.items():
                if not isinstance(address, Address):  # pyright: ignore[reportUnnecessaryIsInstance] - callers err
                    raise MisuseError(
                        f"{address!r} of {node_id} is not an Address: use Address.parse"
                    )

    @property
    def initial_configuration(self) -> Configuration:
        """The initial members of the log.

        Their incarnations are left empty. A node learns them from their messages.
        """
        members = [
            Member(node_id, "", str(address))
            for node_id, address in self.addresses.items()
            if node_id not in self.joining
        ]
        return Configuration(tuple(members), self.quorums.phase1, self.quorums.phase2)

    @property
    def log_limits(self) -> Limits[bytes]:
        """The limits of the log. Its pipeline window must never change."""
        largest = max(256 << 10, self.value_bytes + REQUEST_OVERHEAD)
        return Limits(batch_weight=min(largest, MAX_ENTRY_BYTES), weigh=len)

    def load_tls(self, name: str) -> TLS | None:
        """Load a node's TLS contexts, or return None without `[tls]` or a secret.

        Raises:
            MisuseError: A certificate, a key or the secret cannot be used.
        """
        if self.tls is None:
            secrets = self._secrets()
            return node_tls(secrets, name) if secrets else None
        tls = self.tls.load(name)
        if self.access is not None:
            trust_tokens(tls, self.access.authority)
        if self.allows_plaintext:
            allow_plaintext(tls.connecting)
        return tls

    def load_client_tls(self) -> ssl.SSLContext | None:
        """Load a client's TLS context, or return None without a token, `[tls]` or a secret.

        Raises:
            MisuseError: A certificate, a key or the secret cannot be used.
        """
        if self.token_context is not None:
            return self.token_context
        if self.tls is None:
            secrets = self._secrets()
            return client_tls(secrets) if secrets else None
        context = self.tls.load_client()
        if self.allows_plaintext:
            allow_plaintext(context)
        return context

    def is_open(self) -> bool:
        """Whether other hosts could use a node without credentials, and `insecure` is not set.

        Raises:
            MisuseError: The secret cannot be used.
        """
        if self.tls is not None or self._secrets():
            return False
        return is_exposed(self) and not self.insecure

    def _secrets(self) -> tuple[str, ...]:
        if self.network is not None:  # it vouches for its senders
            return ()
        return read_secrets(self.secret_file)

    @property
    def allows_plaintext(self) -> bool:
        """Whether the cluster is moving to TLS, and still works without it.

        :meta private:
        """
        return self.access is not None and self.access.allow_plaintext

    def bind(self, node_id: str) -> Address:
        """Return the address at which this node listens."""
        return self.binds.get(node_id, self.addresses[node_id])

    @property
    def slot_bytes(self) -> int:
        """The slot size that a store needs to hold any state of this cluster."""
        needed = self.value_bytes + STATE_OVERHEAD
        slot = BLOCK_BYTES
        while capacity(slot) < needed:
            slot += BLOCK_BYTES
        return slot

    def require_value(self, value: bytes) -> None:
        """Raise `MisuseError` if this value is not bytes, or is too long."""
        if type(value) is not bytes:
            raise MisuseError(f"a value must be bytes, not {type(value).__name__}: encode it first")
        if len(value) <= self.value_bytes:
            return
        sizes = f"has {len(value)} bytes, but this cluster allows {self.value_bytes}"
        if not self.is_log:  # a single-decision cluster cannot raise its limit
            raise MisuseError(f"the value {sizes}. Propose a shorter one")
        remedy = "Send a smaller command"
        if len(value) <= LARGEST_COMMAND_BYTES:
            remedy += (
                ", or raise value_bytes under [limits] in the cluster.toml of all nodes "
                "and clients, and restart the nodes"
            )
        raise MisuseError(f"the command {sizes}. {remedy}")

    def require_log(self) -> None:
        """Raise `MisuseError` unless this cluster runs a replicated log."""
        if not self.is_log:
            raise MisuseError(
                'this is a single-decision cluster: write mode = "log" in cluster.toml'
            )

    def require(self, node_id: str) -> str:
        """Return `node_id`, or raise `MisuseError` if it is not in the cluster file."""
        if node_id not in self.addresses:
            raise MisuseError(
                f"{node_id!r} is not a node of this cluster: {', '.join(self.addresses)}"
            )
        return node_id

    def require_answer_from(self, node_id: str, answering_id: str) -> None:
        """Raise `UnreachableError` if another node has answered, such as this one's replacement.

        :meta private:
        """
        address = self.addresses[node_id]
        is_unnamed = node_id == str(address)  # a URL has no node IDs
        if answering_id == node_id or is_unnamed:
            return
        detail = f"{answering_id} has that address"
        raise OtherNodeError(
            f"{node_id} ({address}) does not answer: {detail}. Correct the ID or the address",
            detail=detail,
        )


class _Section(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Base of all sections of the file."""


class _Node(_Section):
    address: str | None = None
    bind: str | None = None
    weight: Annotated[int, Meta(ge=1, le=1_000_000)] = 1
    joins: bool = False


class _Quorums(_Section):
    phase1: int
    phase2: int


class _Timing(_Section):
    interval: float = Timing().interval
    window: float = Timing().window
    backoff: float = Timing().backoff


class _ReadLease(_Section):
    duration: float
    drift: float


class _Limits(_Section):
    value_bytes: Annotated[int, Meta(ge=0, le=LARGEST_VALUE_BYTES)] = DEFAULT_VALUE_BYTES
    snapshot_entries: Annotated[int, Meta(ge=1)] = DEFAULT_SNAPSHOT_ENTRIES
    connections: Annotated[int, Meta(ge=1)] = DEFAULT_CONNECTIONS
    object_bytes: Annotated[int, Meta(ge=0)] | None = None
    max_query_seconds: Annotated[float, Meta(gt=0)] | None = None
    max_command_seconds: Annotated[float, Meta(gt=0)] = DEFAULT_COMMAND_SECONDS
    history_bytes: Annotated[int, Meta(ge=0)] = 0


_TOP_LEVEL_FIELDS = ("machine", "secret_file", "insecure")
_SIZE_FIELDS = ("value_bytes", "object_bytes", "history_bytes")


class _TLS(_Section):
    authority: str
    certificate: str
    key: str


class _Access(_Section):
    authority: str
    revoked: str
    allow_plaintext: bool = False


class _HTTP(_Section):
    host: str = HTTP().host
    port_offset: int = HTTP().port_offset


class _Divergence(_Section):
    stop_serving: bool = True
    accept_lost_commands: bool = False
    accept_changed_replay: bool = False


class _File(_Section):
    cluster: str
    nodes: dict[str, Any]
    """The `_Node` sections. Each is decoded separately, so that errors can name the node."""

    mode: Literal["decision", "log"] = "decision"
    machine: str | None = None
    secret_file: str | None = None
    insecure: bool = False
    quorums: _Quorums | None = None
    timing: _Timing = msgspec.field(default_factory=_Timing)
    limits: _Limits = msgspec.field(default_factory=_Limits)
    lease: _ReadLease | None = None
    tls: _TLS | None = None
    http: _HTTP | None = None
    access: _Access | None = None
    divergence: _Divergence | None = None


def warn_of_unreachable(addresses: Mapping[str, Address]) -> None:
    """Warn about addresses that other hosts cannot reach."""
    all_are_loopback = all(address.is_loopback for address in addresses.values())
    for node_id, address in addresses.items():
        is_wildcard = address.ip is not None and address.ip.is_unspecified
        if is_wildcard or (address.is_loopback and not all_are_loopback):
            log.warning(
                "other hosts cannot reach %s at %s: use the address of its host, and set bind = "
                '"%s" in its cluster.toml',
                node_id,
                address,
                address,
            )


def is_exposed(cluster: Cluster) -> bool:
    """Whether the cluster uses TCP, and has an address or `bind` that is not loopback."""
    addresses = *cluster.addresses.values(), *cluster.binds.values()
    return cluster.network is None and not all(address.is_loopback for address in addresses)


def require_credentials(cluster: Cluster, tls: TLS | None = None) -> None:
    """Raise `MisuseError` if a node would let in anyone who reaches its port."""
    if tls is None and cluster.is_open():
        raise MisuseError(NO_SECRET)


def read_cluster_file(path: Path | str) -> Cluster:
    """Read a `cluster.toml` file.

    Raises:
        MisuseError: The file is unreadable or invalid. The message says how to correct it.
    """
    if contains_credential(str(path)):
        raise MisuseError(MISPLACED_CREDENTIAL)
    if str(path).lower().startswith("paxos:/"):  # `Path` drops the second slash
        raise MisuseError("only clients can use a URL: a node needs the path of its cluster.toml")
    try:
        with Path(path).open("rb") as file:
            data = file.read(MAX_FILE_BYTES + 1)
    except OSError as error:
        raise MisuseError(
            f"cannot read {path}: {error.strerror}{typo_in(str(path))}. "
            "Give the path of your cluster.toml"
        ) from error
    if len(data) > MAX_FILE_BYTES:
        raise MisuseError(f"{path} is larger than {MAX_FILE_BYTES} bytes: is it a cluster.toml?")
    try:
        cluster = _parse(data.removeprefix(BOM_UTF8), Path(path).parent)
        return replace(cluster, source=Path(path).absolute())
    except MisuseError as error:
        raise MisuseError(f"{path}: {error}") from error


def write_cluster_file(path: Path | str, cluster: Cluster) -> None:
    """Write a cluster's configuration to a `cluster.toml` file.

    Raises:
        MisuseError: The file format cannot express this configuration. Nothing was written.
    """
    weights = dict(cluster.quorums.weights)
    node_ids = cluster.addresses.keys()
    members_and_joiners = weights.keys() | cluster.joining
    if members_and_joiners != node_ids or cluster.binds.keys() - node_ids:
        raise MisuseError(
            "`addresses` must list exactly the nodes in `quorums` and `joining`, and `binds` "
            "must be a subset of them"
        )
    data = msgspec.toml.encode(_file_of(cluster))
    # Read it back, to detect any setting that the file would lose.
    if _parse(data, Path(path).parent) != cluster:
        raise MisuseError("cluster.toml has no option for some of these values, such as a seed")
    Path(path).write_bytes(data)


def _file_of(cluster: Cluster) -> _File:
    """Return the sections of the file that describes this cluster."""
    weights = dict(cluster.quorums.weights)
    nodes: dict[str, _Node] = {}
    for node_id, address in cluster.addresses.items():
        bind = cluster.binds.get(node_id)
        nodes[node_id] = _Node(
            address=_text_of(address),
            bind=_text_of(bind),
            weight=weights.get(node_id, 1),  # a joining node is not in the quorums
            joins=node_id in cluster.joining,
        )
    timing = cluster.timing
    is_default_size = isinstance(cluster.value_bytes, DefaultBytes)  # then the file omits it
    file = _File(
        cluster=cluster.name,
        nodes=nodes,
        mode="log" if cluster.is_log else "decision",
        machine=cluster.machine,
        secret_file=None if cluster.secret_file is None else str(cluster.secret_file),
        insecure=cluster.insecure,
        quorums=_Quorums(cluster.quorums.phase1, cluster.quorums.phase2),
        timing=_Timing(timing.interval, timing.window, timing.backoff),
        limits=_Limits(
            DEFAULT_VALUE_BYTES if is_default_size else cluster.value_bytes,
            cluster.snapshot_entries,
            cluster.connections,
            cluster.object_bytes,
            cluster.max_query_seconds,
            cluster.max_command_seconds,
            cluster.history_bytes,
        ),
    )
    if cluster.lease is not None:
        file.lease = _ReadLease(cluster.lease.duration, cluster.lease.drift)
    if cluster.tls is not None:
        tls = cluster.tls
        file.tls = _TLS(str(tls.authority), str(tls.certificate), str(tls.key))
    if cluster.http is not None:
        file.http = _HTTP(cluster.http.host, cluster.http.port_offset)
    if cluster.access is not None:
        access = cluster.access
        file.access = _Access(str(access.authority), str(access.revoked), access.allow_plaintext)
    divergence = _Divergence(
        cluster.stop_serving_if_diverged,
        cluster.accept_lost_commands,
        cluster.accept_changed_replay,
    )
    if divergence != _Divergence():  # omit a section that has only defaults
        file.divergence = divergence
    return file


def _text_of(address: Address | None) -> str | None:
    if address is None or isinstance(address, NodeName):
        return None
    return str(address)


def _parse(data: bytes, directory: Path) -> Cluster:
    if any(line.count(b".") > MAX_DOTS for line in data.split(b"\n")):
        raise MisuseError("the file is nested too deeply")
    try:
        file = convert(_table_of(data), _File)
        return _cluster(file, directory.absolute())
    except RecursionError as error:
        raise MisuseError("the file is nested too deeply") from error
    except UnicodeDecodeError as error:
        raise MisuseError("the file is not UTF-8 text: save it as UTF-8") from error
    except msgspec.ValidationError as error:
        raise MisuseError(f"{error}{_hint(_table_of(data), _File)}") from error
    except (msgspec.MsgspecError, ValueError) as error:
        raise MisuseError(_with_quoted_line(str(error), data)) from error


def _table_of(data: bytes) -> dict[str, Any]:
    """Parse the TOML, and convert the sizes that have a unit to bytes."""
    table = decode_toml(data.decode(), dict[str, Any])
    if isinstance(table.get("limits"), dict):
        limits: dict[str, Any] = table["limits"]
        for key in _SIZE_FIELDS:
            text = limits.get(key)
            size = parse_size(text) if isinstance(text, str) else None
            if size is not None:
                limits[key] = size
    return table


def _with_quoted_line(message: str, data: bytes) -> str:
    """Append the line that a syntax error refers to, because the mistake may be invisible."""
    position = re.search(r"\(at line ([0-9]+),", message)  # msgspec keeps only the text
    if position is None:
        return message
    lines = data.decode().split("\n")
    line = lines[int(position[1]) - 1].removesuffix("\r")
    if contains_credential(line) or "secret" in line.lower():  # one may have no prefix
        return message
    hint = f". {SIZE_HINT}" if line.lstrip().startswith(_SIZE_FIELDS) else ""
    return f"{message}: {line[:80]!r}{hint}"


def _hint(table: object, section: type[_Section]) -> str:
    """Return advice about the first mistake in a table, to append to a message, or "".

    msgspec reports the first mistake too, but only as text.
    """
    if not isinstance(table, dict):
        return _NODE_HINT if section is _Node else ""
    annotations = get_type_hints(section, include_extras=True)
    for key, value in cast("dict[str, object]", table).items():
        if key in _TOP_LEVEL_FIELDS and key not in annotations:
            return ". Move it to the top of the file, before the first section"
        if key not in annotations:
            return f". Known fields: {', '.join(section.__struct_fields__)}"
        try:
            convert(value, annotations[key])
        except msgspec.ValidationError:
            return _hint_for_field(key, value, annotations[key])
    return ""


def _hint_for_field(key: str, value: object, annotation: object) -> str:
    if key == "nodes":
        return _NODE_HINT
    if key in _SIZE_FIELDS and not isinstance(value, int):
        return f". {SIZE_HINT}"
    if key == "mode":
        return '. Write "log" or "decision"'
    for option in get_args(annotation) or [annotation]:  # an optional section is a union
        if isinstance(option, type) and issubclass(option, _Section):
            return _hint(value, option)
    return ""


def check_name(name: str) -> str:
    """Return the name of a cluster or node, or raise `MisuseError` if it is invalid."""
    if not _NAME.fullmatch(name):
        raise MisuseError(
            f"{name!r} is not a valid name: use 1 to 64 of the characters A-Z a-z 0-9 _ . -"
            f"{typo_in(name)}"
        )
    return name


def _cluster(file: _File, directory: Path) -> Cluster:
    for name in (file.cluster, *file.nodes):
        check_name(name)
    if not file.nodes:
        raise MisuseError("there are no nodes: add [nodes.A] with an address")
    addresses: dict[str, Address] = {}
    binds: dict[str, Address] = {}
    weights: dict[str, int] = {}
    for node_id, section in sorted(file.nodes.items()):
        _check_quoted(node_id, section)
        try:
            node = convert(section, _Node)
            _check_node(node, file.mode)
            address = NodeName(node_id) if node.address is None else Address.written(node.address)
            if address in addresses.values():
                raise MisuseError(f"another node has the same address, {address}")
            if node.bind is not None:
                binds[node_id] = Address.written(node.bind)
        except msgspec.ValidationError as error:
            hint = _hint(section, _Node)
            raise MisuseError(f"in [nodes.{node_id}], {error}{hint}") from error
        except MisuseError as error:
            raise MisuseError(f"in [nodes.{node_id}], {error}") from error
        addresses[node_id] = address
        if not node.joins:
            weights[node_id] = node.weight  # only initial members are in the quorums
    _check_addresses(addresses, file.mode)
    _check_sections(file, weights)
    warn_of_unreachable(addresses)
    timing = Timing(file.timing.interval, file.timing.window, file.timing.backoff)
    divergence = file.divergence or _Divergence()
    return Cluster(
        name=file.cluster,
        addresses=addresses,
        binds=binds,
        timing=timing,
        lease=_read_lease(file.lease, timing),
        quorums=_quorums(file.quorums, weights),
        value_bytes=file.limits.value_bytes,
        is_log=file.mode == "log",
        joining=frozenset(addresses.keys() - weights.keys()),
        snapshot_entries=file.limits.snapshot_entries,
        connections=file.limits.connections,
        object_bytes=file.limits.object_bytes,
        max_query_seconds=file.limits.max_query_seconds,
        max_command_seconds=file.limits.max_command_seconds,
        machine=file.machine,
        history_bytes=file.limits.history_bytes,
        secret_file=_secret_file(file.secret_file, directory),
        insecure=file.insecure,
        tls=_tls(file.tls, directory),
        http=_http(file.http, (addresses | binds).values()),
        access=_access(file.access, directory),
        stop_serving_if_diverged=divergence.stop_serving,
        accept_lost_commands=divergence.accept_lost_commands,
        accept_changed_replay=divergence.accept_changed_replay,
    )


def _quorums(section: _Quorums | None, weights: dict[str, int]) -> Quorums:
    if section is None:
        return Quorums.weighted(weights)
    return Quorums.weighted(weights, phase1=section.phase1, phase2=section.phase2)


def _read_lease(section: _ReadLease | None, timing: Timing) -> Lease | None:
    if section is None:
        return None
    lease = Lease(section.duration, section.drift)
    lease.check_within(timing)
    return lease


def _secret_file(name: str | None, directory: Path) -> Path | None:
    if name is None:
        return None
    if contains_credential(name):
        raise MisuseError("secret_file must name the file that holds the secret")
    return directory / name


def _tls(section: _TLS | None, directory: Path) -> TLSFiles | None:
    if section is None:
        return None
    return TLSFiles(
        authority=directory / section.authority,
        certificate=directory / section.certificate,
        key=directory / section.key,
    )


def _access(section: _Access | None, directory: Path) -> Access | None:
    if section is None:
        return None
    return Access(
        authority=directory / section.authority,
        revoked=directory / section.revoked,
        allow_plaintext=section.allow_plaintext,
    )


def _http(section: _HTTP | None, listening: Iterable[Address]) -> HTTP | None:
    """Read `[http]`. Raises `MisuseError` if any node's HTTP address would be invalid."""
    if section is None:
        return None
    http = HTTP(section.host, section.port_offset)
    for address in listening:
        http.at(address)
    return http


def _check_quoted(node_id: str, section: object) -> None:
    """Reject `[nodes.a.example.com]` with a clear error, because TOML reads it as nested tables."""
    parts = [node_id]
    while isinstance(section, dict) and "address" not in section:
        table = cast("dict[str, object]", section)
        if not table:
            break
        first_key = next(iter(table))
        parts.append(first_key)
        section = table[first_key]
    if isinstance(section, dict) and len(parts) > 1:
        name = ".".join(parts)
        raise MisuseError(f'a name with dots needs quotes: write [nodes."{name}"]')


def _check_node(node: _Node, mode: str) -> None:
    if mode == "log" and node.weight != 1:
        raise MisuseError("remove weight: in log mode, every member has one vote")
    if mode != "log" and node.joins:
        raise MisuseError(
            'remove joins, or write mode = "log": a single-decision cluster has fixed members'
        )


def _check_addresses(addresses: Mapping[str, Address], mode: str) -> None:
    """Only a log can run on a `MessageNetwork`, and then no node needs an address."""
    missing = [node_id for node_id, address in addresses.items() if isinstance(address, NodeName)]
    if missing and (mode != "log" or len(missing) < len(addresses)):
        raise MisuseError(
            f'in [nodes.{missing[0]}], `address` is missing: add address = "HOST:PORT". For a '
            'MessageNetwork, write mode = "log", and omit the addresses of all nodes'
        )


def _check_sections(file: _File, weights: Mapping[str, int]) -> None:
    """Check that the sections fit each other. `weights` has the initial members."""
    if file.tls is not None and CLIENT in file.nodes:
        raise MisuseError(
            f"with [tls], the name {CLIENT!r} is reserved for clients: rename the node"
        )
    if file.mode == "log":
        _check_log(file, weights)
    else:
        _check_single_decision(file)


def _check_single_decision(file: _File) -> None:
    if file.machine is not None:
        raise MisuseError('machine requires log mode: remove it, or write mode = "log"')
    if file.lease is not None:
        raise MisuseError('a single decision has no leases: remove [lease], or write mode = "log"')
    if file.access is not None:
        raise MisuseError('[access] requires log mode: remove it, or write mode = "log"')
    if file.divergence is not None:
        raise MisuseError('[divergence] requires log mode: remove it, or write mode = "log"')
    if file.http is not None:
        raise MisuseError('[http] requires log mode: remove it, or write mode = "log"')


def _check_log(file: _File, weights: Mapping[str, int]) -> None:
    if not weights:
        raise MisuseError(
            "at least one node must not have joins = true. If all initial members were replaced, "
            "list all current members, and remove joins from one: `paxos members` lists them"
        )
    if len(weights) > MAX_MEMBERS:
        raise MisuseError(f"a log has at most {MAX_MEMBERS} members: 3 or 5 are usual")
    if file.limits.value_bytes > LARGEST_COMMAND_BYTES:
        raise MisuseError(f"in log mode, value_bytes is at most {LARGEST_COMMAND_BYTES}")
