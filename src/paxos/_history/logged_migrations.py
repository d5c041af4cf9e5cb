"""Entries that carry the scripts of migrations, which every node runs by itself.

If no node could complete a script, the way out was a line `-- rejects CHECKSUM` in the corrected
one. Nodes then took the entry for refused, and every later replay must do the same.
"""

import zlib
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from hashlib import blake2b
from typing import Final

from paxos.codec._decision import UNREADABLE
from paxos.codec._decoders import msgpack_decoder
from paxos.state_machine._calls.sessions import NO_REQUEST, Migrate, Outcome, Verdict
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._database.scripted import ScriptedStorage
from paxos.state_machine._disk.machine import DiskStateMachine, receipts_of
from paxos.state_machine._disk.migrations import scripted_storage_of
from paxos.state_machine._disk.stored import disk_machine_in
from paxos.state_machine._errors import CommandError

MAX_SCRIPT_BYTES: Final = 1 << 30
"""More than any entry can unpack to."""

REFUSED: Final = "a migration has failed, and was undone"
"""The replicated result. SQLite's own words differ between its releases."""

_scripts = msgpack_decoder(list[str])


def apply_migrations(
    machine: StateMachine, request: Migrate, activate: Callable[[int], object]
) -> Outcome:
    """Run the scripts of a chosen request, and activate each batch that succeeds."""
    own = disk_machine_in(machine)
    storage = scripted_storage_of(machine)
    if own is None or storage is None:
        return NO_REQUEST
    if receipts_of(own).has_records:  # it was proposed before the boundary
        return Outcome(None, request.number, Verdict.TOO_FAR_AHEAD)
    scripts = _unpack(request.scripts)
    if not scripts or request.first > own.active_version + 1:
        return NO_REQUEST
    receipts = receipts_of(own)
    receipts.prepare(own.active_version)
    while pending := scripts[own.active_version + 1 - request.first :]:
        batch = pending[: storage.batch_size(pending)]
        run = partial(storage.run_scripts, own.active_version + 1, batch)
        last = own.active_version + len(batch)
        try:
            if _is_rejected(batch, _own_scripts(own, storage)):
                # A receipt overrides this. Nothing commits, so a replay can still be refused.
                receipts.apply(request.scripts, _reject)
            else:
                receipts.migrate(request.scripts, last, partial(_run, run))
        except CommandError:
            return Outcome(None, request.number, Verdict.REJECTED, REFUSED.encode())
        activate(last)
    # The file of results can tell this verdict from a failure, unlike `ACTIVATED`.
    return Outcome(None, request.number, Verdict.ANSWERED)


def _own_scripts(own: DiskStateMachine, storage: ScriptedStorage) -> Iterator[str]:
    return map(storage.script, range(own.active_version + 1, own.version + 1))


def _run(run_scripts: Callable[[], str], _: bytes) -> bytes:
    if run_scripts():
        raise CommandError(REFUSED)
    return b""


def _reject(_: bytes) -> bytes:
    raise CommandError(REFUSED)


def _unpack(data: bytes) -> list[str]:
    try:
        scripts: list[str] = _scripts.decode(
            zlib.decompressobj().decompress(data, MAX_SCRIPT_BYTES)
        )
    except (zlib.error, *UNREADABLE):
        return []
    return scripts


def _is_rejected(logged: Iterable[str], own: Iterable[str]) -> bool:
    """Whether one of this code's scripts rejects the logged one of the same version."""
    for logged_script, own_script in zip(logged, own, strict=False):
        checksum = blake2b(logged_script.encode(), digest_size=16).hexdigest()
        if f"-- rejects {checksum}" in own_script:
            return True
    return False
