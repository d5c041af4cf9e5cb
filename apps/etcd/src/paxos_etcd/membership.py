"""Turns etcd's flags for static clustering into the library's cluster file.

The file is kept in the data directory, where `paxos status` and the other tools can use it.
"""

import hashlib
import logging
import os
import re
from dataclasses import replace
from pathlib import Path

from paxos import MisuseError, Quorums, Timing
from paxos.runtime import (
    Address,
    Cluster,
    TLSFiles,
    inspect_store,
    read_cluster_file,
    write_cluster_file,
)
from paxos_etcd.flags import Flag, Flags
from paxos_etcd.urls import Url, is_wildcard, parse_urls

CLUSTER_FILE = ".cluster.toml"
"""With a dot, because the library requires a new data directory to hold no other files."""

DEFAULT_PEER_URL = "http://localhost:2380"
NAME = re.compile(r"[A-Za-z0-9_.-]{1,64}")

log = logging.getLogger("paxos_etcd")


def cluster_from_flags(flags: Flags, node_id: str, data_dir: Path) -> Cluster:
    """Return the cluster that the flags describe, and save its file.

    As in etcd, the flags that begin with `initial-` may be left out after the first start.
    """
    if not NAME.fullmatch(node_id):
        raise MisuseError(f"{node_id!r} is not a valid --name: use up to 64 of A-Z a-z 0-9 _ . -")
    file = data_dir / CLUSTER_FILE
    owner = None  # the node that the data directory belongs to; None on the first start
    if data_dir.is_dir():
        owner = inspect_store(data_dir).report.owner
    saved_cluster = None
    if owner is not None and file.exists():
        saved_cluster = read_cluster_file(file)
    if owner is not None and owner.node_id != node_id:
        raise MisuseError(f"{data_dir} belongs to {owner.node_id}: pass that as --name")
    peers = _peers(flags, node_id, saved_cluster)
    if owner is None:
        is_joining = _is_joining(flags, peers)
    else:
        is_joining = (
            saved_cluster is not None and node_id in saved_cluster.joining and len(peers) > 1
        )
    joining = {node_id} if is_joining else set[str]()
    cluster = Cluster(
        name=_cluster_name(flags) if owner is None else owner.cluster,
        addresses={name: url.address for name, url in sorted(peers.items())},
        quorums=Quorums.majority(sorted(peers.keys() - joining)),
        binds=_binds(flags, node_id, peers[node_id]),
        timing=_timing(flags),
        is_log=True,
        joining=frozenset(joining),
        tls=_tls_for(flags, peers),
    )
    data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    if cluster != saved_cluster:
        _save(cluster, file)
    return replace(cluster, source=file.absolute())


def _save(cluster: Cluster, file: Path) -> None:
    """Replace the cluster file atomically."""
    unfinished = file.with_name(f"{CLUSTER_FILE}.new")
    write_cluster_file(unfinished, cluster)
    with unfinished.open("rb") as written:
        os.fsync(written.fileno())
    unfinished.replace(file)


def peer_tls_files(flags: Flags) -> TLSFiles | None:
    """Return the certificates for the peer port, or None if the flags name none."""
    names = "peer-trusted-ca-file", "peer-cert-file", "peer-key-file"
    if not any(name in flags for name in names) and not is_on(flags, "peer-client-cert-auth"):
        return None
    missing = [f"--{name}" for name in names if name not in flags]
    if missing:
        raise MisuseError(
            f"peers always verify each other's certificates: add {', '.join(missing)}"
        )
    paths = [Path(flags[name].value).absolute() for name in names]
    return TLSFiles(*paths)


def is_on(flags: Flags, name: str) -> bool:
    """Return whether a boolean flag is true."""
    return name in flags and flags[name].value == "true"


def whole_number(flag: Flag) -> int:
    """Return the value of a numeric flag."""
    if not re.fullmatch(r"[0-9]{1,20}", flag.value):
        raise MisuseError(f"{flag.source} must be a whole number, not {flag.value!r}")
    return int(flag.value)


def _peers(flags: Flags, node_id: str, saved: Cluster | None) -> dict[str, Url]:
    advertised = flags.get("initial-advertise-peer-urls", Flag(DEFAULT_PEER_URL, source=""))
    own_urls = parse_urls(advertised.value, advertised.source)
    if "initial-cluster" in flags:
        peers = _parse_members(flags["initial-cluster"])
    elif saved is not None:
        scheme = "https" if saved.tls else "http"
        return {name: Url(scheme, address) for name, address in saved.addresses.items()}
    else:
        peers = {node_id: own_urls[0]}
    if node_id not in peers:
        raise MisuseError(f"--name is {node_id}, but --initial-cluster lists {', '.join(peers)}")
    # The default has no source, and need not match.
    if advertised.source and peers[node_id] not in own_urls:
        raise MisuseError(
            f"--initial-cluster has {peers[node_id]} for {node_id}, but {advertised.source} is "
            f"{advertised.value}: make them equal"
        )
    if is_wildcard(peers[node_id].address) and len(peers) > 1:
        raise MisuseError(f"peers cannot connect to {peers[node_id]}: use this host's address")
    return peers


def _parse_members(flag: Flag) -> dict[str, Url]:
    peers: dict[str, Url] = {}
    for item in flag.value.strip(",").split(","):
        name, _, text = item.strip().partition("=")
        if not NAME.fullmatch(name) or not text:
            raise MisuseError(f"{item!r} in {flag.source} is not like infra0=http://10.0.0.1:2380")
        (url,) = parse_urls(text, flag.source)
        if name not in peers:
            peers[name] = url
        elif peers[name] != url:
            log.warning("ignoring %s in %s: a member has one peer URL", item, flag.source)
    return peers


def _is_joining(flags: Flags, peers: dict[str, Url]) -> bool:
    state = flags.get("initial-cluster-state", Flag("new", ""))
    if state.value not in ("new", "existing"):
        raise MisuseError(f"{state.source} must be new or existing, not {state.value!r}")
    if state.value == "existing" and len(peers) == 1:
        raise MisuseError("to join an existing cluster, list its members in --initial-cluster")
    return state.value == "existing"


def _cluster_name(flags: Flags) -> str:
    token = flags.get("initial-cluster-token", Flag("etcd-cluster", "")).value
    if NAME.fullmatch(token):
        return token
    return hashlib.sha256(token.encode(errors="surrogateescape")).hexdigest()[:32]


def _binds(flags: Flags, node_id: str, own: Url) -> dict[str, Address]:
    """Without `--listen-peer-urls`, a node listens where it tells its peers to connect."""
    if "listen-peer-urls" not in flags:
        return {}
    flag = flags["listen-peer-urls"]
    urls = parse_urls(*flag)
    chosen = own
    if own not in urls:  # prefer one that other hosts can reach
        chosen = min(urls, key=lambda url: url.address.is_loopback)
    if chosen.scheme != own.scheme:
        raise MisuseError(f"{flag.source} has {chosen}, but peers use {own}: use the same scheme")
    if len(urls) > 1:
        log.warning("using only %s of %s: a member has one peer URL", chosen, flag.source)
    return {} if chosen == own else {node_id: chosen.address}


def _timing(flags: Flags) -> Timing:
    """The defaults are etcd's."""
    interval = whole_number(flags.get("heartbeat-interval", Flag("100", "")))
    timeout = whole_number(flags.get("election-timeout", Flag("1000", "")))
    if not 0 < interval < timeout:
        raise MisuseError(
            f"--election-timeout is {timeout} ms, and --heartbeat-interval {interval} ms: the "
            "timeout must be several intervals"
        )
    return Timing(interval / 1000, timeout / 1000)


def _tls_for(flags: Flags, peers: dict[str, Url]) -> TLSFiles | None:
    files = peer_tls_files(flags)
    for url in peers.values():
        if url.has_tls and files is None:
            raise MisuseError(
                f"{url} needs --peer-cert-file, --peer-key-file and --peer-trusted-ca-file"
            )
        if files is not None and not url.has_tls:
            raise MisuseError(f"{url} would not use the peer certificates: write https://")
    return files
