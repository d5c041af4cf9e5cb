"""Loads the state of the user's class from a data directory or a backup, without that class."""

from collections.abc import Generator
from contextlib import contextmanager
from itertools import chain
from pathlib import Path
from typing import Any, Final

from paxos.cli._shell.output import Output
from paxos.cli._shell.temporary import temporary_files
from paxos.errors import MisuseError
from paxos.log.entries import NO_CONFIGURATIONS, Commands
from paxos.objects._node.combined import with_objects
from paxos.objects._node.empty_machine import EmptyMachine
from paxos.runtime._backup.conversion import starts_with_records
from paxos.runtime._backup.create import limits_of, machine_in, read_directory
from paxos.runtime._backup.first_run import why_distrusted
from paxos.runtime._backup.format import BackupChunks, read_backup
from paxos.runtime._backup.merge import merge
from paxos.runtime._backup.survivor import Survivor
from paxos.state_machine._calls.sessions import DEFAULT_LIMITS, AddClass, decode_requests
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._database.storage import STORAGE_DIR
from paxos.state_machine._declarations.backing import HEAD
from paxos.state_machine._disk import stored
from paxos.state_machine._disk.receipts import WHOLE_HEAD
from paxos.state_machine._once.recorded import Recorded, recorded_of
from paxos.state_machine._once.switch import MissingClass, missing_class
from paxos.state_machine._replica.replica import Replica
from paxos.state_machine._replica.snapshots import Description, decode_description, machine_parts
from paxos.state_machine._types.versions import added_of
lazy from paxos.sqlite._node.missing_class import MissingDatabaseClass

_NO_STATE: Final = (
    "{} has no state that can be read without its class: that runs on every node, or there are "
    "only shared objects. Use its queries, or `paxos objects`"
)


@contextmanager
def state_in(path: Path) -> Generator[Recorded]:
    """Yield a private copy of the state. A directory's node may be running."""
    if not path.exists():
        raise MisuseError(f"{path} does not exist: name a data directory or a backup")
    with temporary_files(fallback=path if path.is_dir() else path.parent):
        replica = _replay(path) if path.is_dir() else _load(path)
        try:
            recorded = recorded_of(replica.machine)
            if recorded is None:
                raise MisuseError(_NO_STATE.format(path))
            if recorded.rows is not None:
                recorded.rows.commit()
            yield recorded
        finally:
            stored.close(replica.machine)


def _replay(data_dir: Path) -> Replica[Any]:
    name = machine_in(data_dir)
    with read_directory(data_dir) as survivor:
        version = _version_in(survivor)
        if not added_of(version) and not starts_with_records(survivor):
            raise MisuseError(_NO_STATE.format(data_dir))
        make = _stand_in(name, version, has_database=(data_dir / STORAGE_DIR).is_dir())
        limits = limits_of([survivor]) or DEFAULT_LIMITS
        replica = Replica(make, limits=limits, window=survivor.anchor.window)
        merge([survivor], replica)
        stored.skip_ahead(replica.machine)
        if cause := why_distrusted(survivor):
            Output(stderr=True).print(f"paxos: warning: {cause}")
    return replica


def _version_in(survivor: Survivor) -> int:
    """Return a version that names the class, if that was added to a log of shared objects."""
    snapshot = survivor.anchor.snapshot
    version = 0 if snapshot is None else decode_description(snapshot.description).active_version
    if added_of(version) or survivor.anchor.machine != EmptyMachine.machine_name:
        return version
    batches = (entry.commands for entry in survivor.entries() if isinstance(entry, Commands))
    requests = chain.from_iterable(map(decode_requests, batches))
    return next((each.version for each in requests if isinstance(each, AddClass)), version)


def _load(backup: Path) -> Replica[Any]:
    metadata = read_backup(backup)
    chunks = BackupChunks(backup, metadata.size)
    first = next(machine_parts(chunks), b"")
    if not first.startswith(HEAD):
        raise MisuseError(_NO_STATE.format(backup))
    has_database = any(part.startswith(WHOLE_HEAD) for part in machine_parts(chunks))
    make = _stand_in(metadata.machine, metadata.active_version, has_database=has_database)
    replica = Replica(make, limits=metadata.limits)
    description = Description(
        chosen_below=metadata.chosen_below,
        configurations=NO_CONFIGURATIONS,
        active_version=metadata.active_version,
        limits=metadata.limits,
        log_digest=metadata.digest,
        state_digest=metadata.digest,
        size=metadata.size,
        format_level=metadata.format_level,
    )
    replica.restore(description, chunks)
    return replica


def _stand_in(name: str, version: int, *, has_database: bool) -> type[StateMachine]:
    """Return a class that can follow the records of a log."""
    base = MissingDatabaseClass if has_database else MissingClass
    added = added_of(version)
    cls = with_objects(missing_class("the class" if added else name, base))
    return type(name, (cls,), {"machine_name": name, "version": cls.version + added})
