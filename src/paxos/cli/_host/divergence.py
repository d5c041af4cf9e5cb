"""`paxos try-deploy`, `paxos acknowledge` and `paxos repair`."""

import argparse
import asyncio
import sys
from collections.abc import Mapping
from contextlib import redirect_stdout

from msgspec import to_builtins

from paxos._engine.divergence.findings import EARLIER_STATE
from paxos._wire import rpc
from paxos.cli._cluster.call_words import call_of
from paxos.cli._cluster.machine_class import for_node, load_class, required_class
from paxos.cli._cluster.requests import read_log_cluster, run_request
from paxos.cli._shell.output import FAILED, OK, UNKNOWN, Answer, Output
from paxos.cli._shell.temporary import temporary_files
from paxos.cli._status.replies import (
    Details,
    details_of,
    differing_states,
    members_in,
    survey,
    with_node_ids,
)
from paxos.errors import FaultError, MisuseError
from paxos.runtime._backup.create import machine_in
from paxos.runtime._client.log_client import LogClient
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._recovery.earlier_database import EARLIER_DATABASE, KEEP_FILE
from paxos.runtime._recovery.repair import repair
from paxos.runtime._try_deploy.trial import try_deploy
from paxos.state_machine._database.storage import STORAGE_DIR


def try_class(options: argparse.Namespace, out: Output) -> Answer:
    """Check a new class against a copy of a node's data."""
    data_dir = options.data_dir
    machine_in(data_dir)  # raises a clear error for a wrong path
    own_class = required_class(options)
    if options.own is None:
        out.print(f"Trying {own_class.text}, which the cluster file names")
    # What the class prints must not end up in JSON.
    with temporary_files(fallback=data_dir), redirect_stdout(sys.stderr):
        machine = load_class(*own_class)
        call = None
        if options.method is not None:
            call = call_of(machine, options.method, options.argument)
        trial = try_deploy(data_dir, for_node(machine), call)
    result: dict[str, object] = to_builtins(trial)
    out.print(f"Replayed {trial.entries} entries of {data_dir}")
    for note in trial.notes:
        out.print(note)
    if trial.problems:
        return FAILED, result | {"error": "; ".join(trial.problems)}
    if trial.doubts:
        return UNKNOWN, result | {"error": "; ".join(trial.doubts)}
    if not trial.one_way:
        out.print("No difference found")
    return OK, result


def acknowledge(options: argparse.Namespace, out: Output) -> Answer:
    """Accept all differences in results so far, on all nodes."""
    cluster = with_node_ids(read_log_cluster(options))
    run_request(_acknowledge(cluster, options.timeout))
    out.print("Acknowledged all differences so far. New ones will still be reported")
    return OK, {}


async def _acknowledge(cluster: Cluster, timeout: float) -> None:
    cluster, statuses = await survey(cluster, cluster.addresses, all_members=True)
    members = {node_id: statuses[node_id] for node_id in members_in(statuses)}
    details = await details_of(cluster, members)
    # A member that is down would apply the entry later, and so accept what nobody has seen.
    unable = [name for name in members if name not in details or details[name].findings is None]
    if unable:
        raise MisuseError(
            f"{', '.join(unable)} did not report any checksums: all members must be running"
        )
    pairs = differing_states(details) or _reported_pairs(details)
    if pairs:
        raise FaultError(
            f"the states of {', '.join(pairs)} differ, which is not harmless. Choose a state, "
            "and run `paxos repair` for the other nodes"
        )
    async with LogClient(cluster) as client:
        await client._request(rpc.AskToAcknowledge(number=0), timeout)  # pyright: ignore[reportPrivateUsage] - only for operators


def _reported_pairs(details: Mapping[str, Details]) -> list[str]:
    """Return the pairs whose states have differed in an earlier sample, such as a snapshot."""
    pairs: set[str] = set()
    for node_id, node in details.items():
        divergence = None if node.findings is None else node.findings.divergence
        if divergence is not None and divergence.difference.attributes:
            pairs.update(" and ".join(sorted([node_id, other])) for other in divergence.other_side)
    return sorted(pairs)


def repair_node(options: argparse.Namespace, out: Output) -> Answer:
    """Replace the state in a stopped node's data directory with that of another member."""
    data_dir = options.data_dir
    source = options.source
    machine_in(data_dir)  # raises a clear error for a wrong path
    cluster = with_node_ids(read_log_cluster(options))
    node_id, below, was_copied = asyncio.run(repair(cluster, data_dir, source, options.timeout))
    out.print(
        f"{node_id} now has the state of {source} for all slots below {below}. Start it again"
    )
    if was_copied:
        out.print(f"Its own snapshot and log are in {data_dir / EARLIER_STATE}")
    else:
        out.print(f"Its snapshot and log were not copied: {data_dir} already holds an earlier copy")
    if (data_dir / STORAGE_DIR / KEEP_FILE).exists():
        out.print(f"Its next start moves its own database to {data_dir / EARLIER_DATABASE}")
    return OK, {"node": node_id, "source": source, "chosen_below": below}
