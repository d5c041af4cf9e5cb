"""`paxos node` and `inspect`: the commands that run on a node's host."""

import argparse
import asyncio
import gc
import logging
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from functools import partial
from pathlib import Path

from paxos import durable
from paxos._engine.cluster.bootstrap import BootstrapRecord
from paxos._engine.decision_service import Status
from paxos._wire.rpc import LogStatus
from paxos.cli._cluster.machine_class import ClassName, class_of, load_for_node
from paxos.cli._host.entries import show_entries
from paxos.cli._host.signals import stop_on_signal
from paxos.cli._shell.argument_types import is_stream
from paxos.cli._shell.logs import LoggedOutput, begin_log
from paxos.cli._shell.output import FAILED, OK, Answer, LineOutput, Output, json_value, plural
from paxos.cli._shell.terminal import discard_output
from paxos.cli._status.replies import status_as_json
from paxos.durable import write_ahead_log
from paxos.durable.disk import real_disk
from paxos.durable.errors import LostError
from paxos.errors import FaultError, MisuseError, PaxosError
from paxos.messages import NOTHING_ACCEPTED
from paxos.objects._node.combined import with_objects
from paxos.runtime import Cluster, LogServer, read_cluster_file, serve, serve_log
from paxos.runtime._backup.format import read_backup, regular_path
from paxos.runtime._bootstrap.first_start import (
    BOOTSTRAP_DIR,
    data_dir_of,
    inspect_bootstrap,
    is_unused,
)
from paxos.runtime._bootstrap.from_backup import BACKUP
from paxos.runtime._capacity.allocator import use_one_arena
from paxos.runtime._capacity.free_memory import free_addresses
from paxos.runtime._capacity.process_memory import ROOT
from paxos.runtime._config.early_imports import import_for_node
from paxos.runtime._data_dir.create import inspect_store
from paxos.runtime._data_dir.inspect import LAST_ENTRIES, LogInspection, inspect_log
from paxos.runtime._data_dir.links import without_links
from paxos.runtime._driver.disk_thread import InlineDisk
from paxos.runtime._message_network.settings import on_network
from paxos.runtime._process.event_loop import new_event_loop
from paxos.runtime._sockets.protocol import text
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._classes.key_values import KeyValues
from paxos.state_machine._privacy import for_log
lazy from paxos.cli._host.backup import show

_MESSAGE_OMITTED = "A node omits messages that may quote data: `paxos try-deploy` shows them"


def default_data_dir(cluster: Cluster, options: argparse.Namespace) -> Path:
    """Return the data directory of a node for which the command line names none."""
    if is_stream(options.cluster):
        raise MisuseError(
            "there is no default data directory when the cluster file is a stream: "
            f"name the data directory, as in: paxos {options.command} --node {options.node} "
            f"--cluster {options.cluster} ./{cluster.name}-{options.node}"
        )
    directory = data_dir_of(cluster, options.node)
    beside_file: Path = options.cluster.parent / directory.name  # as short as the user wrote it
    return beside_file


def run_node(options: argparse.Namespace, _out: Output) -> Answer:
    """Run a node until SIGTERM or SIGINT, or until it fails. Its last error is logged too."""
    try:
        return _run_node(options)
    except PaxosError as error:
        reason = for_log(str(error), error)
        if reason == str(error) or not isinstance(error, FaultError):  # such as an import error
            raise
        return FAILED, {"error": f"{reason}. {_MESSAGE_OMITTED}"}


def _run_node(options: argparse.Namespace) -> Answer:
    begin_log(options.log_format)
    real_disk()  # fail at once on a platform that cannot run nodes
    out = _output_for(options)
    cluster = on_network(read_cluster_file(options.cluster), options.message_network)
    node_id = options.node
    data_dir = options.data_dir
    if data_dir is None:
        if node_id is None:
            raise MisuseError("name the node, as in: paxos node --node A")
        data_dir = default_data_dir(cluster, options)
    elif node_id is None and cluster.is_log and is_unused(data_dir):
        if str(data_dir) in cluster.addresses:  # `paxos node A` was meant as `--node A`
            suggested_command = f"paxos node --node {data_dir}"
        else:
            suggested_command = f"paxos node --node A {data_dir}"
        raise MisuseError(
            f"there is no node in {data_dir}. If it has run before, check the path. For its first "
            f"start, name the node, as in: {suggested_command}"
        )
    own_class = class_of(cluster) if options.own is None else ClassName(options.own)
    if own_class is not None and not cluster.is_log:
        raise MisuseError(f'a state machine needs a log: add mode = "log" to {options.cluster}')
    data_dir = without_links(data_dir)
    _share_memory_under_ulimit()
    import_for_node(cluster)
    if options.owns_process:
        gc.freeze()  # the modules stay forever, so no collection needs to scan them
        gc.enable()
    machine = None if own_class is None else load_for_node(own_class)
    try:
        with asyncio.Runner(loop_factory=new_event_loop) as runner:
            status = runner.run(_serve_until_signal(cluster, node_id, data_dir, out, machine))
    except LostError as error:
        if cluster.is_log or not is_unused(data_dir):
            raise
        raise MisuseError(
            f"there is no node in {data_dir}. If it has run before, check the path. For shared "
            f'objects or a state machine, first add mode = "log" to {options.cluster}, and start '
            "it again. Only for a single decision, run: "
            f"paxos init --node {node_id or 'A'} {data_dir}"
        ) from error
    answer = {"node": status.node_id, **status_as_json(status)}
    if is_unused(data_dir):
        return FAILED, answer | {"error": f"{data_dir} is gone, so this node cannot start again"}
    return OK, answer


def _output_for(options: argparse.Namespace) -> Output:
    if options.log_format == "json" and not options.json:
        return LoggedOutput(logging.INFO)
    return LineOutput(quiet=options.json, keeps_newlines=False)


def _share_memory_under_ulimit() -> None:
    """Tune the allocator. The library leaves it alone in a process that it does not own."""
    if free_addresses(ROOT) is not None:
        use_one_arena()


async def _serve_until_signal(
    cluster: Cluster,
    node_id: str | None,
    data_dir: Path,
    out: Output,
    machine: type[StateMachine] | None = None,
) -> Status | LogStatus:
    """Serve a single decision, or a log with this state machine or the built-in one."""
    stop = asyncio.Event()
    if not cluster.is_log:
        async with AsyncExitStack() as signals, serve(cluster, data_dir) as server:
            signals.enter_context(stop_on_signal(stop, server.world.disk))
            await _run_until(stop, server.identity.node_id, cluster, out)
            return server.status()
    serving = partial(serve_log, cluster, data_dir, node_id=node_id, worker=InlineDisk)
    async with AsyncExitStack() as signals, AsyncExitStack() as stack:
        if machine is None:
            log = await _serve_built_in(stack, serving)
        else:
            log = await stack.enter_async_context(serving(machine))
        tasks = await stack.enter_async_context(asyncio.TaskGroup())
        removal = tasks.create_task(_stop_once_removed(log, stop, out))
        # Handle signals only now, so that they can still interrupt a long startup. `signals` is
        # the outer stack, so the handlers remain until the node has stopped.
        signals.enter_context(stop_on_signal(stop, log.world.disk))
        own_id = log.identity.node_id
        is_member = log.node.log.is_member
        await _run_until(stop, own_id, cluster, out, is_member=is_member)
        removal.cancel()
        return log.status()


async def _serve_built_in(
    stack: AsyncExitStack,
    serving: Callable[[type[StateMachine]], AbstractAsyncContextManager[LogServer]],
) -> LogServer:
    """Start a node with shared objects, and the key-value state machine if its log has that."""
    machine = with_objects(KeyValues)
    machine.may_be_added = False  # a user's own state machine can still be added later
    return await stack.enter_async_context(serving(machine))


async def _stop_once_removed(server: LogServer, stop: asyncio.Event, out: Output) -> None:
    await server.removed()
    removed = f"{server.identity.node_id} was removed from {server.cluster.name}"
    _print(out, f"{removed}. The node and its data directory are no longer needed")
    node_id = server.identity.node_id
    _print(
        out,
        f"To add {node_id} again, move that directory aside, start it with an empty data directory "
        f"and joins = true, and run `paxos members --add {node_id}`",
    )
    stop.set()


async def _run_until(
    stop: asyncio.Event, node_id: str, cluster: Cluster, out: Output, *, is_member: bool = True
) -> None:
    _print(out, f"{node_id} of {cluster.name} listens at {cluster.bind(node_id)}")
    if not is_member:
        remedy = f"run `paxos members --add {node_id}`"
        _print(out, f"{node_id} is not a member of {cluster.name} yet: {remedy}")
    await stop.wait()
    _print(out, f"{node_id} stops")


def _print(out: Output, text: str) -> None:
    """Print a line. A write error, such as a full disk, must not stop the node."""
    try:
        out.print(text)
    except OSError:
        discard_output()


# Inspecting.


STOPS_CLEANLY = "the node can still stop cleanly"
COPY_ON_WRITE = "any write can fail and stop the node, because every write needs new space"

WHEN_FULL = {
    "ext4": STOPS_CLEANLY,
    "xfs": STOPS_CLEANLY,
    "btrfs": COPY_ON_WRITE,
    "zfs": COPY_ON_WRITE,
}
"""What happens when the disk is full, by file system type."""


def file_system_of(data_dir: Path, mounts: Path = Path("/proc/self/mountinfo")) -> str:
    """Return the type of the directory's file system, or an empty string if it is unknown."""
    data_dir = data_dir.resolve()
    file_system = ""
    longest_match = 0
    with suppress(OSError):
        for line in mounts.read_text(errors="surrogateescape").splitlines():
            mount_fields, _, source_fields = line.partition(" - ")  # see proc_pid_mountinfo(5)
            mount_point = Path(mount_fields.split()[4].replace("\\040", " "))
            depth = len(mount_point.parts)
            # At the same depth, a later mount hides an earlier one.
            if data_dir.is_relative_to(mount_point) and depth >= longest_match:
                file_system = source_fields.split()[0]
                longest_match = depth
    return file_system


USABLE = ("sound", "fresh")
"""The inspection results of a store that can be opened."""


def inspect(options: argparse.Namespace, out: Output) -> Answer:
    """Inspect a data directory or a backup.

    Fails if a node could not start from the directory, or if the backup is damaged.
    """
    # A stream or a file can only be a backup.
    if regular_path(options.data_dir) is None or options.data_dir.is_file():
        return show(options.data_dir, out)
    log_inspection = inspect_log(options.data_dir, last_entries=LAST_ENTRIES)
    if log_inspection is not None:
        return _show_log(options.data_dir, log_inspection, out)
    record = inspect_bootstrap(options.data_dir)
    if record is not None:
        if record.state:  # raises if the node could not start from its copy of the backup
            read_backup(options.data_dir / BOOTSTRAP_DIR / BACKUP)
        return _show_bootstrap(record, out)
    return _show_decision(options.data_dir, out)


def _show_decision(data_dir: Path, out: Output) -> Answer:
    """Show the data directory of a node that makes a single decision."""
    inspection = inspect_store(data_dir)
    report = inspection.report
    state = inspection.state
    answer = _show_report(data_dir, report, report.answer.value, report.what, out)
    if state is None:
        return FAILED, answer | {"error": inspection.problem}

    vote = state.accepted
    if vote is NOTHING_ACCEPTED:
        vote_text = "nothing"
        vote_json = None
    else:
        vote_text = f"{text(vote.value)} under {vote.id}"
        vote_json = {"id": str(vote.id), "value": json_value(vote.value)}
    out.print(f"prepared up to {state.ballot}, promised {state.promised}, accepted {vote_text}")
    return OK, answer | {
        "ballot": state.ballot,
        "promised": str(state.promised),
        "accepted": vote_json,
    }


def _show_bootstrap(record: BootstrapRecord, out: Output) -> Answer:
    """Show the data directory of an initial member that is still bootstrapping."""
    members = () if record.plan is None else record.plan.configuration.members
    names = [member.node_id for member in members]
    listed = ", ".join(names)
    joined = f"has joined the bootstrap of {listed}" if names else "has not joined a bootstrap"
    what = f"the cluster has not started yet: node {record.node_id} {joined}, and has never voted"
    if record.state:
        what += ". Its log will start from a backup"
    out.print(f"bootstrapping: {what}")
    return OK, {"answer": "founding", "what": what, "node": record.node_id, "founders": names}


def _show_report(
    data_dir: Path,
    report: durable.Report | write_ahead_log.LogReport,
    condition: str,
    explanation: str,
    out: Output,
) -> dict[str, object]:
    """Show the store's condition and owner. Any problem is reported on standard error."""
    details = f": {explanation}" if condition in USABLE else ""
    in_use = " (in use)" if report.locked else ""
    out.print(f"{condition}{details}{in_use}")
    owner = report.owner
    if owner is not None:
        node = f'node {owner.node_id} of cluster "{owner.cluster}"'
        out.print(f"{node}, incarnation {owner.incarnation}")
    file_system = file_system_of(data_dir)
    if file_system in WHEN_FULL:
        out.print(f"disk     {file_system}: if it is full, {WHEN_FULL[file_system]}")
    return {
        "answer": condition,
        "what": explanation,
        "in_use": report.locked,
        "owner": report.owner,
        "torn": report.torn,
        "bad_sectors": report.bad,
        "file_system": file_system,
    }


def _show_log(data_dir: Path, inspection: LogInspection, out: Output) -> Answer:
    """Show the data directory of a log node. Fails if the node could not start from it."""
    report = inspection.report
    condition = report.answer.value
    # The files may be sound although a node could not start from their contents.
    if inspection.problem and condition in USABLE:
        condition = "corrupt"
    explanation = inspection.problem or report.what
    answer = _show_report(data_dir, report, condition, explanation, out)
    out.print(f"records  {inspection.records} are readable; the last is {inspection.last}")
    if report.torn:
        out.print(
            "torn     the last write is incomplete. It was never acknowledged, and is ignored"
        )
    answer |= {"records": inspection.records, "last_record": inspection.last}
    answer |= _show_anchor(inspection, out)
    answer |= _show_log_state(inspection, out)
    answer |= show_entries(inspection, out)
    if inspection.problem is not None:
        return FAILED, answer | {"error": explanation}
    return OK, answer


def _show_anchor(inspection: LogInspection, out: Output) -> dict[str, object]:
    """Show the metadata that is stored alongside the records."""
    anchor = inspection.anchor
    if anchor is None:
        return {}
    snapshot = anchor.snapshot
    out.print(
        f"entries  from slot {anchor.first_kept}; a membership change takes effect after "
        f"{anchor.window} slots"
    )
    out.print(f"machine  {anchor.machine or 'none has run yet'}")
    if snapshot is not None:
        out.print(f"snapshot of all slots below {snapshot.chosen_below}, {snapshot.size} bytes")
    return {
        "machine": anchor.machine,
        "window": anchor.window,
        "first_kept": anchor.first_kept,
        "snapshot_below": 0 if snapshot is None else snapshot.chosen_below,
        "snapshot_bytes": 0 if snapshot is None else snapshot.size,
    }


def _show_log_state(inspection: LogInspection, out: Output) -> dict[str, object]:
    """Show the state from which the node would start."""
    report = inspection.report
    state = inspection.state
    if state is None:
        return {}
    out.print(f"log      {plural(report.batches, 'write')} in {plural(report.segments, 'segment')}")
    out.print(
        f"state    prepared up to {state.ballot}, promised {state.promised}; "
        f"all slots below {state.chosen_below} are chosen"
    )
    members = state.configurations.newest.members
    addresses = [f"{member.node_id} at {member.address}" for member in members]
    out.print(f"members  {', '.join(addresses)}")
    return {
        "segments": report.segments,
        "ballot": state.ballot,
        "promised": str(state.promised),
        "chosen_below": state.chosen_below,
        "members": [{"node": member.node_id, "address": member.address} for member in members],
    }
