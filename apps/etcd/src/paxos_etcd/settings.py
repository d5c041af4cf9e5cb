"""Combines the program's own options with etcd's flags. An option overrides a variable."""

import argparse
import logging
import re
import ssl
from dataclasses import replace
from pathlib import Path
from typing import Any

from paxos import MisuseError
from paxos.runtime import Address, Cluster, memory_quota, read_cluster_file
from paxos_etcd.flags import CLUSTER_FLAGS, SHARED, Flag, Flags, check_supported
from paxos_etcd.kv import MAX_TOTAL_OPERATIONS
from paxos_etcd.limits import OFF_AT_ZERO, Limits
from paxos_etcd.membership import (
    cluster_from_flags,
    is_on,
    peer_tls_files,
    peers_to_join,
    whole_number,
)
from paxos_etcd.ports import Endpoint
from paxos_etcd.saved_cluster import CLUSTER_FILE
from paxos_etcd.server import Settings
from paxos_etcd.urls import Url, is_wildcard, parse_urls

DEFAULT_CLUSTER = Path("paxos-etcd.toml")
DEFAULT_LISTEN = "127.0.0.1:2379"

LIMIT_FLAGS = {
    "quota_bytes": "quota-backend-bytes",
    "max_request_bytes": "max-request-bytes",
    "max_streams": "max-concurrent-streams",
    "max_txn_ops": "max-txn-ops",
}
"""etcd's flags for the fields of `Limits`. For each, 0 selects the default."""

DURATION_PART = re.compile(r"([0-9]+(?:\.[0-9]+)?)(h|ms|m|s)")
SECONDS = {"h": 3600, "m": 60, "s": 1, "ms": 0.001}

log = logging.getLogger("paxos_etcd")


def settings_from(options: argparse.Namespace, flags: Flags) -> Settings:
    """Check the whole configuration, and only then create the files that it needs."""
    check_supported(flags)
    flags = _merged(options, flags)
    client_tls = _tls_context(flags)
    listen_urls = _listen_urls(options, flags, has_tls=client_tls is not None)
    endpoints = _endpoints(listen_urls, client_tls)
    _check_access(listen_urls, flags, has_tls=client_tls is not None)
    advertised_urls = _advertised(options, flags, listen_urls)
    metrics_urls: list[Url] = []
    if "listen-metrics-urls" in flags:
        metrics_urls = parse_urls(*flags["listen-metrics-urls"])
    metrics_endpoints = _endpoints(metrics_urls, client_tls)
    limits = _limits(options, flags)
    peer_files = peer_tls_files(flags)
    data_dir = Path(flags["data-dir"].value) if "data-dir" in flags else None
    is_from_flags = options.cluster is None and (_starts_as_etcd(flags) or _ran_as_etcd(data_dir))
    if is_from_flags:
        name = options.node or flags.get("name", Flag("", source="")).value
        data_dir = _check_data_dir(data_dir or Path(f"{name or 'default'}.etcd"))
        cluster, node_id = cluster_from_flags(flags, name, data_dir)
        joins = {} if node_id in cluster.joining else peers_to_join(flags, node_id)
        peer_scheme = "https" if cluster.tls else "http"
    else:
        cluster_file = options.cluster or _default_cluster_file(listen_urls[0].address)
        cluster = read_cluster_file(cluster_file)
        node_id = _node_in(cluster, options.node)
        data_dir = _check_data_dir(data_dir or cluster_file.parent / f"{cluster.name}-{node_id}")
        initial = cluster.quorums.members if node_id in cluster.joining else ()
        joins = {member: cluster.addresses[member] for member in initial}
        peer_scheme = "paxos"
    if cluster.access is not None:
        log.warning("[access] protects only the peer port: every etcd client has all rights")
    peer_tls = None
    if peer_files is not None:
        # As in etcd, a peer's certificate need not have the member's name as its common name.
        peer_tls = replace(peer_files.load(node_id), check_names=False)
    return Settings(
        cluster=cluster,
        node_id=node_id,
        data_dir=data_dir,
        endpoints=endpoints,
        urls=advertised_urls,
        limits=limits,
        monitoring=metrics_endpoints,
        peer_tls=peer_tls,
        peer_scheme=peer_scheme,
        is_from_flags=is_from_flags,
        joins=tuple(joins.items()),
    )


def _merged(options: argparse.Namespace, flags: Flags) -> Flags:
    """Return the flags that apply, including the options that are also flags of etcd."""
    flags = dict(flags)
    if options.cluster is not None:
        overridden = [*CLUSTER_FLAGS, "data-dir"]
        if read_cluster_file(options.cluster).tls is not None:
            overridden += [name for name in flags if name.startswith("peer-")]
        _drop(flags, overridden, "--cluster")
    elif DEFAULT_CLUSTER.exists() and not _starts_as_etcd(_without_variables(flags)):
        # A node has run here with that file. A leftover variable must not hide its data.
        _drop(flags, [*CLUSTER_FLAGS, "data-dir", "listen-client-urls"], str(DEFAULT_CLUSTER))
    if options.listen is not None:
        _drop(
            flags, ["listen-client-urls", "advertise-client-urls"], "--listen", only_variables=True
        )
    for name in SHARED:
        value = getattr(options, name.replace("-", "_"))
        if value is not None:
            flags[name] = Flag(str(value), f"--{name}")
    return flags


def _starts_as_etcd(flags: Flags) -> bool:
    """Return whether the flags ask for etcd's defaults, instead of a cluster file."""
    if "data-dir" in flags and flags["data-dir"].is_variable:
        return True
    return any(name in flags for name in (*CLUSTER_FLAGS, "listen-client-urls"))


def _ran_as_etcd(data_dir: Path | None) -> bool:
    return data_dir is not None and (data_dir / CLUSTER_FILE).exists()


def _without_variables(flags: Flags) -> Flags:
    return {name: flag for name, flag in flags.items() if not flag.is_variable}


def _drop(flags: Flags, names: list[str], option: str, *, only_variables: bool = False) -> None:
    """Ignore the variables that an option overrides, and refuse the flags that it overrides."""
    for name in names:
        if name not in flags:
            continue
        source = flags[name].source
        if flags[name].is_variable:
            log.warning("ignoring %s, because %s takes precedence", source, option)
            del flags[name]
        elif not only_variables:
            raise MisuseError(f"{source} conflicts with {option}: remove one of them")


def _check_data_dir(data_dir: Path) -> Path:
    if (data_dir / "member").is_dir():
        raise MisuseError(
            f"{data_dir} is a data directory of etcd, whose format differs: start with a new "
            "--data-dir, stop all writers of etcd, and copy the data with `paxos-etcd import`"
        )
    return data_dir


def _node_in(cluster: Cluster, node_id: str | None) -> str:
    if node_id is None and len(cluster.addresses) > 1:
        raise MisuseError(f"pass --node with one of {', '.join(cluster.addresses)}")
    return cluster.require(node_id or next(iter(cluster.addresses)))


def _default_cluster_file(listen: Address) -> Path:
    """Write the file of a one-node cluster, so that `paxos status` and others can find the node."""
    if not DEFAULT_CLUSTER.exists():
        DEFAULT_CLUSTER.write_text(
            'cluster = "paxos-etcd"\nmode = "log"\n\n'
            f'[nodes.A]\naddress = "127.0.0.1:{listen.port + 1}"\n'
        )
    return DEFAULT_CLUSTER


# The client port.


def _listen_urls(options: argparse.Namespace, flags: Flags, *, has_tls: bool) -> list[Url]:
    if "listen-client-urls" not in flags:
        address = Address.parse(options.listen or DEFAULT_LISTEN)
        return [Url("https" if has_tls else "http", address)]
    if options.listen is not None:
        raise MisuseError("--listen-client-urls conflicts with --listen: remove one of them")
    return parse_urls(*flags["listen-client-urls"])


def _endpoints(urls: list[Url], tls: ssl.SSLContext | None) -> tuple[Endpoint, ...]:
    for url in urls:
        if url.has_tls and tls is None:
            raise MisuseError(f"{url} needs --cert-file and --key-file")
    return tuple(Endpoint(url.address, tls if url.has_tls else None) for url in urls)


def _check_access(listen: list[Url], flags: Flags, *, has_tls: bool) -> None:
    if has_tls and not any(url.has_tls for url in listen):
        raise MisuseError(f"{listen[0]} would not use the certificates: write https://")
    for url in listen:
        is_protected = url.has_tls and "trusted-ca-file" in flags
        if not (is_protected or url.address.is_loopback):
            log.warning(
                "anyone who reaches %s can read and write: see --trusted-ca-file", url.address
            )


def _advertised(options: argparse.Namespace, flags: Flags, listen: list[Url]) -> tuple[str, ...]:
    flag = flags.get("advertise-client-urls")
    if options.advertise:
        flag = Flag(options.advertise, "--advertise")
    if flag is not None:
        items = flag.value.split(",")
        return tuple(_client_url(item, flag.source, listen[0].scheme) for item in items)
    for url in listen:
        if is_wildcard(url.address):
            raise MisuseError(
                f"clients cannot connect to {url.address}: pass their URL with --advertise or "
                "--advertise-client-urls"
            )
    return tuple(map(str, listen))


def _client_url(text: str, source: str, scheme: str) -> str:
    """A full URL may be that of a proxy, so it needs no port, and may have a path."""
    text = text.strip().rstrip("/")
    if re.fullmatch(r"https?://[^\s/:][^\s]*", text, re.IGNORECASE):
        return text
    return str(parse_urls(text, source, scheme)[0])


def verify_as_etcd(context: ssl.SSLContext) -> None:
    """Trust an intermediate CA, and one without a key usage. Python's defaults vary by version."""
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN


def _tls_context(flags: Flags) -> ssl.SSLContext | None:
    """As in etcd, a trusted CA requires client certificates, even without --client-cert-auth."""
    if is_on(flags, "client-cert-auth") and "trusted-ca-file" not in flags:
        raise MisuseError(f"{flags['client-cert-auth'].source} needs --trusted-ca-file")
    if not any(name in flags for name in ("cert-file", "key-file", "trusted-ca-file")):
        return None
    if "cert-file" not in flags or "key-file" not in flags:
        raise MisuseError("TLS needs both --cert-file and --key-file")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.set_alpn_protocols(["h2", "http/1.1"])
    try:
        context.load_cert_chain(flags["cert-file"].value, flags["key-file"].value)
        if "trusted-ca-file" in flags:
            context.load_verify_locations(flags["trusted-ca-file"].value)
            context.verify_mode = ssl.CERT_REQUIRED
            verify_as_etcd(context)
    except OSError as error:
        raise MisuseError(
            f"cannot load the TLS files: {error}. Check that they exist, are in PEM format, and "
            "that the key matches the certificate"
        ) from error
    return context


# Limits.


def _limits(options: argparse.Namespace, flags: Flags) -> Limits:
    values = _retention(flags)
    for field, name in LIMIT_FLAGS.items():
        if name in flags and whole_number(flags[name]):
            values[field] = whole_number(flags[name])
    defaults = Limits()
    safe_bytes = memory_quota()
    if 0 < safe_bytes < defaults.quota_bytes:
        defaults = Limits(quota_bytes=safe_bytes)
    for field, default in vars(defaults).items():
        value = getattr(options, field, None)
        if value == 0 and field not in OFF_AT_ZERO:
            values[field] = default  # as in etcd
        elif value is not None:
            values[field] = value
    limits = replace(defaults, **values)
    if limits.max_txn_ops > MAX_TOTAL_OPERATIONS:
        log.warning("a transaction holds at most %d operations in all", MAX_TOTAL_OPERATIONS)
    return limits


def _retention(flags: Flags) -> dict[str, Any]:
    """Return the fields of `Limits` that etcd's flags for compaction set."""
    mode = flags.get("auto-compaction-mode", Flag("periodic", source=""))
    if mode.value not in ("periodic", "revision"):
        raise MisuseError(f"{mode.source} must be periodic or revision, not {mode.value!r}")
    retention = flags.get("auto-compaction-retention")
    if retention is None:
        return {}
    if mode.value == "revision":
        return {"keep_revisions": whole_number(retention)}
    duration = retention.value
    if duration.isdecimal():
        duration += "h"
    unparsed = DURATION_PART.sub("", duration)
    if unparsed:
        raise MisuseError(f"{retention.source} must be hours, or a duration such as 30m or 1h30m")
    parts = DURATION_PART.findall(duration)
    seconds = sum(float(count) * SECONDS[unit] for count, unit in parts)
    return {"keep_revisions": 0, "keep_seconds": seconds}
