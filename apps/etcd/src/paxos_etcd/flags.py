"""etcd's flags and their `ETCD_*` variables: which are supported, and what happens to the rest."""

import logging
import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from paxos import MisuseError

CLUSTER_FLAGS = (
    "name",
    "initial-cluster",
    "initial-cluster-state",
    "initial-cluster-token",
    "initial-advertise-peer-urls",
    "listen-peer-urls",
    "heartbeat-interval",
    "election-timeout",
    "peer-insecure",
)
"""The flags that describe the cluster, as a cluster file does."""

SUPPORTED = (
    *CLUSTER_FLAGS,
    "listen-client-urls",
    "advertise-client-urls",
    "listen-metrics-urls",
    "client-cert-auth",
    "peer-cert-file",
    "peer-key-file",
    "peer-trusted-ca-file",
    "peer-client-cert-auth",
    "quota-backend-bytes",
    "auto-compaction-mode",
    "auto-compaction-retention",
    "max-txn-ops",
    "max-concurrent-streams",
    "log-level",
)

SHARED = ("data-dir", "cert-file", "key-file", "trusted-ca-file", "max-request-bytes")
"""The flags that are also options of this program. Only their variables are read here."""

_NO_AUTH = "there are no users or roles. Use client certificates"
_OWN_CERTIFICATES = "create certificates, for example with `paxos certs`"
_OWN_CA = "every certificate from the trusted CA is accepted. Give this cluster a CA of its own"
_OPENSSL = "TLS 1.2 and 1.3 are accepted, with the cipher suites of Python's ssl module"
_STATIC = "list the members in --initial-cluster"
_ONE_CERTIFICATE = "a node uses one certificate as both server and client"

REFUSED = {
    "auth-token": (("simple",), _NO_AUTH),
    "auth-token-ttl": (("300",), _NO_AUTH),
    "bcrypt-cost": (("10",), _NO_AUTH),
    "auto-tls": (("false",), _OWN_CERTIFICATES),
    "peer-auto-tls": (("false",), _OWN_CERTIFICATES),
    "ca-file": ((), "use --trusted-ca-file"),
    "peer-ca-file": ((), "use --peer-trusted-ca-file"),
    "client-crl-file": ((), _OWN_CA),
    "peer-crl-file": ((), _OWN_CA),
    "client-cert-allowed-hostname": ((), _OWN_CA),
    "peer-cert-allowed-cn": ((), _OWN_CA),
    "peer-cert-allowed-hostname": ((), _OWN_CA),
    "client-cert-file": ((), _ONE_CERTIFICATE),
    "client-key-file": ((), _ONE_CERTIFICATE),
    "peer-client-cert-file": ((), _ONE_CERTIFICATE),
    "peer-client-key-file": ((), _ONE_CERTIFICATE),
    "cipher-suites": ((), _OPENSSL),
    "tls-min-version": (("TLS1.2",), _OPENSSL),
    "tls-max-version": (("TLS1.3",), _OPENSSL),
    "cors": (("*",), "the origin of a request is not checked. Use client certificates"),
    "host-whitelist": (("*",), "the host of a request is not checked. Use client certificates"),
    "config-file": ((), "pass its settings as flags or ETCD_* variables"),
    "discovery": ((), _STATIC),
    "discovery-srv": ((), _STATIC),
    "discovery-endpoints": ((), _STATIC),
    "discovery-token": ((), _STATIC),
    "force-new-cluster": (
        ("false",),
        "stop all old nodes, then use `paxos backup --data-dir` and `paxos-etcd snapshot restore`",
    ),
    "proxy": (("off",), "every node is a member"),
}
"""Flags that cannot be ignored, because they restrict access or decide which cluster is started.

Each has the values that change nothing, and advice.
"""

SWITCHES = frozenset(
    """
    auto-tls client-cert-auth debug enable-distributed-tracing enable-grpc-gateway
    enable-log-rotation enable-pprof enable-v2 force-new-cluster initial-election-tick-advance
    memory-mlock peer-auto-tls peer-client-cert-auth peer-skip-client-san-verification pre-vote
    peer-insecure socket-reuse-address socket-reuse-port strict-reconfig-check unsafe-no-fsync
    """.split()  # noqa: SIM905 - a list would take a line for each
)
"""The flags that take a value only after `=`."""

IGNORED = frozenset(
    """
    backend-batch-interval backend-batch-limit backend-bbolt-freelist-type
    bootstrap-defrag-threshold-megabytes compact-hash-check-time compaction-batch-limit
    compaction-sleep-interval corrupt-check-time debug discovery-fallback discovery-proxy
    discovery-srv-name distributed-tracing-address distributed-tracing-instance-id
    distributed-tracing-sampling-rate distributed-tracing-service-name downgrade-check-time
    enable-distributed-tracing enable-grpc-gateway enable-log-rotation enable-pprof enable-v2
    feature-gates grpc-keepalive-interval grpc-keepalive-min-time grpc-keepalive-timeout
    initial-election-tick-advance listen-client-http-urls log-format log-output log-outputs
    log-package-levels log-rotation-config-json logger max-learners max-snapshots max-wals
    memory-mlock metrics peer-skip-client-san-verification pre-vote proxy-dial-timeout
    proxy-failure-wait proxy-read-timeout proxy-refresh-interval proxy-write-timeout
    raft-read-timeout raft-write-timeout self-signed-cert-validity snapshot-catchup-entries
    snapshot-count socket-reuse-address socket-reuse-port strict-reconfig-check unsafe-no-fsync
    v2-deprecation wal-dir warning-apply-duration warning-unary-request-duration
    watch-progress-notify-interval
    """.split()  # noqa: SIM905 - a list would take a line for each
)
"""These get a warning, as do all `experimental-` flags, and unknown variables."""

BOOLEANS = {"1": "true", "t": "true", "true": "true", "0": "false", "f": "false", "false": "false"}
FLAG = re.compile(r"--?([a-z][a-z0-9-]*)(?:=(.*))?", re.DOTALL)

log = logging.getLogger("paxos_etcd")


class Flag(NamedTuple):
    """The value of a flag."""

    value: str
    source: str
    """The flag or the variable that set it, for messages."""

    @property
    def is_variable(self) -> bool:
        """Whether it comes from the environment."""
        return self.source.startswith("ETCD_")


Flags = dict[str, Flag]


def read_flags(arguments: Sequence[str], environment: Mapping[str, str]) -> tuple[Flags, list[str]]:
    """Return etcd's flags by name, and the remaining arguments. A flag overrides its variable."""
    flags: Flags = {}
    for variable, value in sorted(environment.items()):
        if variable.startswith("ETCD_") and value:
            name = variable.removeprefix("ETCD_").lower().replace("_", "-")
            flags[name] = _flag(name, value, variable)
    pending = list(arguments)
    others: list[str] = []
    while pending:
        argument = pending.pop(0)
        match = FLAG.fullmatch(argument)
        if match is None:
            others.append(argument)
            continue
        name, value = match.groups()
        if name in SHARED:  # also an option of this program, so argparse reads it
            others.append("--" + argument.lstrip("-"))  # Go also accepts a single dash
        elif _is_etcd_flag(name):
            if value is None:
                value = _take_value(name, pending)
            flags[name] = _flag(name, value, f"--{name}")
        else:
            others.append(argument)
    # A flag with an empty value counts as not given.
    return {name: flag for name, flag in flags.items() if flag.value}, others


def check_supported(flags: Flags) -> None:
    """Warn of each flag that has no effect. Raises `MisuseError` for one that cannot be ignored."""
    for name, flag in flags.items():
        if name in REFUSED:
            harmless, advice = REFUSED[name]
            if flag.value not in harmless:
                raise MisuseError(f"{flag.source} is not supported, so remove it: {advice}")
        elif name not in SUPPORTED and name not in SHARED:
            log.warning("ignoring %s, which is not supported", flag.source)


def _is_etcd_flag(name: str) -> bool:
    is_listed = name in SUPPORTED or name in REFUSED or name in IGNORED
    return is_listed or name.startswith("experimental-")


def _take_value(name: str, pending: list[str]) -> str:
    """Return the value of a flag without `=`, and remove it from the pending arguments."""
    has_value = bool(pending) and not FLAG.fullmatch(pending[0])
    if name in SWITCHES or (name.startswith("experimental-") and not has_value):
        return "true"
    if not has_value:
        raise MisuseError(f"--{name} needs a value")
    return pending.pop(0)


def _flag(name: str, value: str, source: str) -> Flag:
    if name not in SWITCHES:
        return Flag(value, source)
    if value.lower() not in BOOLEANS:
        raise MisuseError(f"{source} must be true or false, not {value!r}")
    return Flag(BOOLEANS[value.lower()], source)
