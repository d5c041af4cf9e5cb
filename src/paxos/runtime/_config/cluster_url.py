"""How a client finds its cluster: by URL, by file, or through the environment.

    paxos://10.0.0.1:7000,10.0.0.2:7000/shop?secret_file=shop.secret
    paxos://10.0.0.1:7000,10.0.0.2:7000/shop?cacert=ca.pem&cert=client.pem&key=client.key

A client needs only the cluster's name and one reachable address. It learns the members, the leader
and the cluster ID from the nodes, and leaves the size limit of commands to them.
"""

import os
import re
from dataclasses import replace
from pathlib import Path
from urllib.parse import unquote

from paxos._redaction import MISPLACED_CREDENTIAL, TOKEN_PREFIX, contains_credential
from paxos.errors import MisuseError
from paxos.quorum import Quorums
from paxos.runtime._config.address import Address
from paxos.runtime._config.cluster_file import Cluster, check_name, read_cluster_file
from paxos.runtime._config.tls import TLSFiles
from paxos.runtime._config.tokens import TOKEN_VARIABLE, load_token
from paxos.runtime._config.typos import typo_in_url

_SCHEME = re.compile(r"\s*([\w+-]+://|paxos:/)", re.IGNORECASE)
_URL = re.compile(r"paxos://([^/?#]+)/([^/?#]+)/?(?:\?([^#]*))?", re.IGNORECASE)
"""The syntax of a cluster URL. `urlsplit` cannot be used: it rejects lists of IPv6 addresses."""

_TLS_PARAMETERS = {"cacert", "cert", "key"}


def find_cluster(
    cluster: Cluster | Path | str | None = None, *, token: str | None = None
) -> Cluster:
    """Return the settings with which a client reaches a cluster.

    A URL has no node IDs, so the result uses each address as the ID of its node.

    Args:
        cluster: A `paxos://` URL, the path of a cluster file, or settings to return unchanged. The
            default is the URL or path in `$PAXOS_CLUSTER`, or else `cluster.toml`.
        token: A token from `paxos tokens create`, to use instead of any certificate files. The
            default is `$PAXOS_TOKEN`, unless `cluster` is a `Cluster` or a URL that names files.

    Raises:
        MisuseError: The URL or the token is invalid, or the file is missing or invalid.
    """
    settings = find_settings(cluster)
    if token is not None:
        return replace(settings, token_context=load_token(token, "`token`"))
    # Without an explicit token, use the environment's, unless the caller has chosen credentials.
    is_url_with_files = settings.source is None and bool(settings.tls or settings.secret_file)
    if isinstance(cluster, Cluster) or is_url_with_files or not settings.is_log:
        return settings
    token = os.environ.get(TOKEN_VARIABLE)
    if not token:
        return settings
    if TOKEN_PREFIX not in token and settings.access is None:
        return settings  # without access control, a program may use the variable for something else
    return replace(settings, token_context=load_token(token, f"${TOKEN_VARIABLE}"))


def find_settings(cluster: Cluster | Path | str | None) -> Cluster:
    """Like `find_cluster`, but without a token."""
    if contains_credential(repr(cluster)):
        raise MisuseError(MISPLACED_CREDENTIAL)
    match cluster:
        case Cluster():
            return cluster
        case str() if _SCHEME.match(cluster):
            return _parse(cluster)
        case str() | os.PathLike():
            return _from_file(cluster)
        case None:
            return _from_environment()
        case _:
            raise MisuseError(f"expected a paxos:// URL or the path of a file, not {cluster!r:.99}")


def _from_file(path: Path | str) -> Cluster:
    try:
        return read_cluster_file(path)
    except MisuseError as error:
        if isinstance(error.__cause__, FileNotFoundError):  # perhaps a bare HOST:PORT
            raise MisuseError(f"{error}, or a URL: paxos://HOST:PORT/NAME") from None
        raise


def _from_environment() -> Cluster:
    url_or_path = os.environ.get("PAXOS_CLUSTER", "")
    if contains_credential(url_or_path):
        raise MisuseError(f"{MISPLACED_CREDENTIAL}, and remove it from $PAXOS_CLUSTER")
    try:
        return find_settings(url_or_path or "cluster.toml")
    except MisuseError as error:
        shown = _without_query(url_or_path) or "not set"
        raise MisuseError(f"{error} (PAXOS_CLUSTER is {shown})") from error


def _without_query(url: str) -> str:
    """Return what a message may quote. The query may hold a secret by mistake."""
    return url.partition("?")[0]


def _parse(url: str) -> Cluster:
    match = _URL.fullmatch(url.strip())
    if match is None:
        raise MisuseError(
            f"{_without_query(url)!r} is not a cluster URL: write paxos://HOST:PORT,HOST:PORT/NAME"
            f"{typo_in_url(url.strip())}"
        )
    hosts, name, query = match.groups()
    addresses: dict[str, Address] = {}
    for host in unquote(hosts).split(","):
        address = Address.written(host)
        addresses[str(address)] = address  # a URL has no node IDs
    files = _parse_files(query) if query else {}
    tls = TLSFiles(files["cacert"], files["cert"], files["key"]) if "key" in files else None
    return Cluster(
        name=check_name(name),
        addresses=dict(sorted(addresses.items())),
        quorums=Quorums.majority(addresses),
        is_log=True,
        tls=tls,
        secret_file=files.get("secret_file"),
    )


def _parse_files(query: str) -> dict[str, Path]:
    """Return the files in a URL's query: the secret's, the three of TLS, or all of them."""
    parameters = query.split("&")
    paths: dict[str, Path] = {}
    for parameter in parameters:
        key, _, path = parameter.partition("=")
        if path:
            paths[key] = Path(unquote(path)).absolute()
    tls_parameters = paths.keys() - {"secret_file"}
    if tls_parameters not in (set(), _TLS_PARAMETERS) or len(parameters) != len(paths):
        # The values may hold a secret.
        names = "&".join(f"{parameter.partition('=')[0][:20]}=" for parameter in parameters)
        raise MisuseError(
            f"?{names} is not a valid query: write ?secret_file=FILE, or "
            "?cacert=FILE&cert=FILE&key=FILE"
        )
    return paths
