"""What every client command needs. It imports little, because each run of a command pays for it."""

import argparse
import asyncio
from collections.abc import Coroutine
from dataclasses import asdict, replace

from paxos.cli._shell.output import InconclusiveError
from paxos.errors import MisuseError
from paxos.runtime import Cluster, TLSFiles, UnknownOutcomeError, find_cluster
from paxos.runtime._client.member_wait import ChangePendingError
from paxos.runtime._config.cluster_url import find_settings
from paxos.runtime._message_network.settings import on_network


def run_request[R](request: Coroutine[object, None, R]) -> R:
    """Run a request to completion. Raises `InconclusiveError` if its outcome is unknown."""
    try:
        return asyncio.run(request)
    except KeyboardInterrupt:
        raise InconclusiveError("interrupted: the request may still take effect") from None
    except ChangePendingError as fault:
        raise InconclusiveError(str(fault)) from fault
    except UnknownOutcomeError as fault:
        raise InconclusiveError(f"the outcome is unknown: {fault}") from fault


def read_log_cluster(options: argparse.Namespace) -> Cluster:
    """Like `cluster_of`, but raise `MisuseError` unless the cluster runs a log."""
    cluster = cluster_of(options)
    if not cluster.is_log:
        raise MisuseError(
            f"{cluster.source} describes a single-decision cluster, not a log: use `paxos decide`"
        )
    return cluster


def cluster_of(options: argparse.Namespace) -> Cluster:
    """Return the settings with which a command reaches its cluster."""
    return on_network(_settings_of(options), options.message_network)


def _settings_of(options: argparse.Namespace) -> Cluster:
    """Read the cluster's URL or file. Certificates on the command line take precedence."""
    given = {"authority": options.cacert, "certificate": options.cert, "key": options.private_key}
    if not any(given.values()):
        return find_cluster(options.cluster)
    cluster = find_settings(options.cluster)
    files = {} if cluster.tls is None else asdict(cluster.tls)
    for name, path in given.items():
        if path is not None:
            files[name] = path
    if len(files) < len(given):
        raise MisuseError(
            "without [tls] in the cluster file, give all of --cacert, --cert and --private-key"
        )
    return replace(cluster, tls=TLSFiles(**files))
