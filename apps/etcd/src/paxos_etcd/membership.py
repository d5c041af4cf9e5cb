"""Turns etcd's flags for static clustering into the library's `Cluster`.

The flags that begin with `initial-` decide the cluster and its members only for an empty data
directory. After that, they can only say where the members are.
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
    LogBackup,
    StoredMembership,
    TLSFiles,
    read_membership,
    rename_restored,
)
from paxos_etcd.flags import Flag, Flags
from paxos_etcd.saved_cluster import load_cluster, save_cluster
from paxos_etcd.urls import Url, is_wildcard, parse_urls

DEFAULT_PEER_URL = "http://localhost:2380"
NAME = re.compile(r"[A-Za-z0-9_.-]{1,64}")
RESTORED_NAME = re.compile(r".+-restored-[0-9a-f]{12}")

log = logging.getLogger("paxos_etcd")


def cluster_from_flags(flags: Flags, name: str, data_dir: Path) -> tuple[Cluster, str]:
    """Return the cluster of a node, and its ID. `name` is empty if there is no `--name`."""
    stored = read_membership(data_dir)
    if stored is None:
        node_id = name or "default"
        cluster_name = _cluster_name(flags)
        peers = _initial_peers(flags, node_id)
        is_joining = _is_joining(flags, peers)
    else:
        if name and name != stored.node_id:
            stored = _take_name(flags, name, stored, data_dir)
        node_id = stored.node_id
        cluster_name = stored.cluster
        token = flags.get("initial-cluster-token")
        if token is not None and not is_named_after(cluster_name, _cluster_name(flags)):
            log.warning(
                "ignoring %s: %s belongs to cluster %s", token.source, data_dir, cluster_name
            )
        saved = load_cluster(data_dir)
        if saved is not None and (saved.name != cluster_name or node_id not in saved.addresses):
            saved = None  # left from before a restore, or by an interrupted `_take_name`
        peers = _stored_peers(flags, stored, saved, data_dir)
        is_joining = saved is not None and node_id in saved.joining and len(peers) > 1
    is_insecure = "peer-insecure" in flags and flags["peer-insecure"].value == "true"
    cluster = replace(
        _cluster_of(cluster_name, peers, joining={node_id} if is_joining else set()),
        binds=_binds(flags, node_id, peers[node_id]),
        timing=_timing(flags),
        tls=_tls_for(flags, peers),
        insecure=is_insecure,
    )
    _check_peer_access(cluster)
    return cluster, node_id


def _check_peer_access(cluster: Cluster) -> None:
    """Refuse an open peer port as the library would, but with the remedies of the flags."""
    if cluster.is_open():
        raise MisuseError(
            "the members have no secret, so anyone who reaches the peer port could read and "
            "overwrite everything. Make one with `paxos secret FILE`, and give it to all members "
            "as $PAXOS_SECRET. Otherwise, use --peer-cert-file, or pass --peer-insecure"
        )


def _take_name(
    flags: Flags, name: str, stored: StoredMembership, data_dir: Path
) -> StoredMembership:
    """Name a single node that was restored without `--name`. Refuse any other directory."""
    is_unnamed = list(stored.members) == ["default"] and RESTORED_NAME.fullmatch(stored.cluster)
    if is_unnamed and _listed_peers(flags, name):
        # Under the name `default`, each of the listed hosts would be a writable cluster of one.
        raise MisuseError(
            f"{data_dir} was restored as a cluster of one, but --initial-cluster lists other "
            "members. Stop all nodes, and restore the snapshot again on each, into an empty "
            "directory, with --name and --initial-cluster"
        )
    if not is_unnamed or stored.has_log:
        raise MisuseError(
            f"{data_dir} belongs to {stored.node_id}, not {name}: check --data-dir. Change --name "
            f"only if no other host has a data directory of {stored.node_id}"
        )
    saved = load_cluster(data_dir)
    cluster = replace(new_cluster(flags, name), name=stored.cluster)
    has_url = "initial-cluster" in flags or "initial-advertise-peer-urls" in flags
    if saved is not None and not has_url:
        (address,) = saved.addresses.values()
        cluster = replace(cluster, addresses={name: address}, tls=saved.tls)
    save_cluster(cluster, data_dir)
    rename_restored(cluster, name, data_dir)
    return replace(stored, node_id=name, members={name: ""})


def peers_to_join(flags: Flags, node_id: str) -> dict[str, Address]:
    """Return the other listed members if the flags say that this node joins them."""
    state = flags.get("initial-cluster-state")
    return _listed_peers(flags, node_id) if state and state.value == "existing" else {}


def _listed_peers(flags: Flags, node_id: str) -> dict[str, Address]:
    listed = _parse_members(flags["initial-cluster"]) if "initial-cluster" in flags else {}
    return {name: url.address for name, url in listed.items() if name != node_id}


def new_cluster(flags: Flags, node_id: str) -> Cluster:
    """Return the cluster that the flags of a restore describe."""
    peers = _initial_peers(flags, node_id)
    cluster = _cluster_of(_cluster_name(flags), peers, joining=set())
    if not peers[node_id].has_tls:
        return cluster
    # The first start names the files. Until then, these keep it from falling back to plaintext.
    unknown = Path(os.devnull)
    return replace(cluster, tls=TLSFiles(unknown, unknown, unknown))


def restored_name(cluster: Cluster, backup: LogBackup) -> str:
    """Return a name that no node from before the restore accepts, even if it has the same token."""
    digest = hashlib.sha256(" ".join([cluster.name, backup.id, *cluster.addresses]).encode())
    return _restored_prefix(cluster.name) + digest.hexdigest()[:12]


def is_named_after(cluster_name: str, token: str) -> bool:
    """Return whether a cluster was bootstrapped or restored with this token."""
    return cluster_name == token or cluster_name.startswith(_restored_prefix(token))


def _restored_prefix(token: str) -> str:
    return f"{token[:40]}-restored-"


def _cluster_of(name: str, peers: dict[str, Url], joining: set[str]) -> Cluster:
    return Cluster(
        name=name,
        addresses={node_id: url.address for node_id, url in sorted(peers.items())},
        quorums=Quorums.majority(sorted(peers.keys() - joining)),
        is_log=True,
        joining=frozenset(joining),
    )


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


def _stored_peers(
    flags: Flags, stored: StoredMembership, saved: Cluster | None, data_dir: Path
) -> dict[str, Url]:
    """Return the members of a data directory. A flag may have moved them, or may be stale."""
    node_id = stored.node_id
    flag = flags.get("initial-cluster")
    listed = {} if flag is None else _parse_members(flag)
    scheme = _peer_scheme(flags, listed, saved)
    logged = {name: Url(scheme, Address.parse(at)) for name, at in stored.members.items() if at}
    addresses = {} if saved is None else dict(saved.addresses)
    known = logged | {name: Url(scheme, address) for name, address in addresses.items()}

    # Only a restore by an earlier release leaves the members to the first start.
    members = set(stored.members or listed)
    if stored.has_log and not members:  # opening the log will report the damage
        members = {node_id}
    if flag is not None and {*listed, node_id} != {*members, node_id}:
        names = ", ".join(sorted(members))
        log.warning("ignoring the members in %s: those of %s are %s", flag.source, data_dir, names)
    if saved is not None and not stored.has_log and RESTORED_NAME.fullmatch(saved.name):
        # Restored members find each other only if all use the URLs of `snapshot restore`.
        if flag is not None and not listed.items() <= known.items():
            log.warning("ignoring the URLs in %s: using those from the restore", flag.source)
        return known
    own = _own_url(flags, [urls[node_id] for urls in (listed, known, logged) if node_id in urls])
    if own is None and members == {node_id}:
        (own,) = parse_urls(DEFAULT_PEER_URL, source="")
    if not members or own is None or members - {node_id, *listed, *known}:
        raise MisuseError(
            f"the first start of {data_dir} needs --initial-cluster with the peer URLs of "
            f"{', '.join(sorted(members)) or 'all restored members'}"
        )
    if saved is not None and node_id in saved.joining:
        members |= {*listed, *known}  # a log that is catching up may name only former members
    peers = {node_id: own}
    # A stale URL does no harm, because the node also tries the one in its log.
    for name, url in [*listed.items(), *known.items()]:
        if name in members and (url not in peers.values() or not stored.has_log):
            peers.setdefault(name, url)
    return peers


def _peer_scheme(flags: Flags, listed: dict[str, Url], saved: Cluster | None) -> str:
    has_tls = peer_tls_files(flags) is not None or (saved is not None and saved.tls is not None)
    if listed:
        has_tls = any(url.has_tls for url in listed.values())
    return "https" if has_tls else "http"


def _own_url(flags: Flags, candidates: list[Url]) -> Url | None:
    """Prefer a URL at which the node listens, then an advertised one, then the first candidate."""
    advertised = _urls_of(flags, "initial-advertise-peer-urls")
    listening = _urls_of(flags, "listen-peer-urls")
    urls = candidates + advertised
    usable = [url for url in urls if url.scheme == urls[0].scheme]
    return max(usable, key=lambda url: (url in listening, url in advertised), default=None)


def _urls_of(flags: Flags, name: str) -> list[Url]:
    return parse_urls(*flags[name]) if name in flags else []


def _initial_peers(flags: Flags, node_id: str) -> dict[str, Url]:
    if not NAME.fullmatch(node_id):
        raise MisuseError(f"{node_id!r} is not a valid --name: use up to 64 of A-Z a-z 0-9 _ . -")
    advertised = flags.get("initial-advertise-peer-urls", Flag(DEFAULT_PEER_URL, source=""))
    own_urls = parse_urls(advertised.value, advertised.source)
    if "initial-cluster" in flags:
        peers = _parse_members(flags["initial-cluster"])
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
        if text.startswith("paxos://"):
            raise MisuseError(
                f"{name} in {flag.source} runs from a cluster file: add this node to that file "
                "with joins = true, and start it with --cluster and --node"
            )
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
