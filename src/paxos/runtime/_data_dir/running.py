"""Names the command in which a node dies or hangs.

A file exists while the node runs, and so reveals a crash to the next start. Only that start writes
each command to the file before it runs, and only for a while. Nothing is synced, because the
kernel keeps the writes of a process that dies.
"""

import logging
import os
import struct
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from zlib import crc32

from msgspec import msgpack

from paxos._forks import close_descriptor, open_descriptor
from paxos.codec._decision import UNREADABLE
from paxos.codec._decoders import msgpack_decoder
from paxos.runtime._process.native_threads import unpatched
from paxos.state_machine._errors import CommandError
from paxos.state_machine._fenced_calls import is_for_objects
from paxos.state_machine._replica.replica import Replica, executor_of
from paxos.state_machine._replica.tracing import RunningCall
from paxos.store._snapshot_info import SnapshotInfo

RUNNING_FILE: Final = "running"

CHECK_INTERVAL: Final = 3.0
"""A call is reported if two checks, this many seconds apart, find it running."""

TRACED_INTERVALS: Final = 10
"""After the replay, tracing ends once the node has applied entries in this many intervals."""

ADVICE: Final = 'follow "A command kills or hangs the nodes" on the troubleshooting page'

_FORMAT: Final = 1
_HEADER: Final = struct.Struct(">BII")  # the format, and the CRC-32 and length of the call
_IDLE: Final = bytes(_HEADER.size)

_encode = msgpack.Encoder().encode
_calls = msgpack_decoder(RunningCall)

log = logging.getLogger("paxos.runtime")


def unfinished_call(directory: Path, first_slot: int = 0) -> RunningCall | None:
    """Return the call that a process has begun but not finished, unless it precedes this slot."""
    with suppress(OSError, struct.error, *UNREADABLE):
        data = (directory / RUNNING_FILE).read_bytes()
        found_format, checksum, length = _HEADER.unpack_from(data)
        body = data[_HEADER.size : _HEADER.size + length]
        if (found_format, checksum) == (_FORMAT, crc32(body)):
            call = _calls.decode(body)
            return call if call.slot >= first_slot else None
    return None


class RunningFile:
    """Writes the file. It is only a diagnosis, so errors of the disk are ignored."""

    def __init__(self, directory: Path) -> None:
        self.call: RunningCall | None = None
        """The call that is running, or that has stopped the node."""

        self._lock = unpatched("allocate_lock")()
        """A command's thread may outlive the node, and must not write to a reused descriptor."""

        self._descriptor: int | None = None
        with suppress(OSError):
            self._descriptor = open_descriptor(directory / RUNNING_FILE, os.O_WRONLY | os.O_CREAT)

    def trace(self, call: RunningCall, run: Callable[[bytes], bytes]) -> bytes:
        """The `Tracer` for a replica."""
        if is_for_objects(call.command):
            return run(call.command)
        self._set(call)
        try:
            answer = run(call.command)
        except CommandError:  # any other error stops the node
            self._set(None)
            raise
        self._set(None)
        return answer

    def _set(self, call: RunningCall | None) -> None:
        self.call = call
        self._write(_IDLE if call is None else _frame_of(call))

    def _write(self, data: bytes) -> None:
        with self._lock:
            try:
                if self._descriptor is not None:
                    os.pwrite(self._descriptor, data, 0)
            except OSError:
                pass

    def reset(self, call: RunningCall | None) -> None:
        """Leave nothing in the file but this call."""
        if self._descriptor is not None:
            with suppress(OSError):
                os.ftruncate(self._descriptor, 0)
        if call is not None:
            self._write(_frame_of(call))

    def close(self) -> None:
        """Close the file, and keep it. Idempotent."""
        with self._lock:
            descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            with suppress(OSError):
                close_descriptor(descriptor)


def _frame_of(call: RunningCall) -> bytes:
    body = _encode(call)
    return _HEADER.pack(_FORMAT, crc32(body), len(body)) + body


class CrashWatch:
    """Traces the commands of a node whose previous process did not stop cleanly."""

    def __init__(
        self, replica: Replica[Any], data_dir: Path, snapshot: SnapshotInfo | None
    ) -> None:
        """Call this before the replay, with the directory locked."""
        self._replica = replica
        self._data_dir = data_dir.absolute()
        self._has_crashed = (data_dir / RUNNING_FILE).exists()
        self._suspect = unfinished_call(data_dir, snapshot.chosen_below if snapshot else 0)
        self._file = RunningFile(data_dir)
        self._is_replaying = True
        self._closed = threading.Event()
        if self._suspect is not None:
            log.warning(
                "the previous process of %s ended while it ran %s. If that repeats, %s",
                self._data_dir,
                str(self._suspect),  # a log handler must not get the arguments
                ADVICE,
            )
        if self._has_crashed:
            executor_of(replica).tracer = self._file.trace
            threading.Thread(target=self._watch, name="paxos-crash-watch", daemon=True).start()

    def end_replay(self) -> None:
        """Keep naming the previous call if it has yet to run, as it does without a quorum."""
        self._is_replaying = False
        self._file.reset(self._pending_suspect())

    def close(self) -> None:
        """Remove the file, unless the next start needs it."""
        if self._closed.is_set():
            return
        self._closed.set()
        suspect = self._suspect if self._is_replaying else self._pending_suspect()
        self._file.reset(self._file.call or suspect)
        self._file.close()
        is_unresolved = self._has_crashed and (self._is_replaying or suspect is not None)
        if not (is_unresolved or executor_of(self._replica).has_failed):
            with suppress(OSError):
                (self._data_dir / RUNNING_FILE).unlink()

    def _pending_suspect(self) -> RunningCall | None:
        if self._suspect is not None and self._suspect.slot >= self._replica.applied_below:
            return self._suspect
        return None

    def _watch(self) -> None:
        """Report a call that hangs, until the node has proven that it works."""
        previous = None
        reported = None
        applied_below = 0
        intervals = 0
        while intervals < TRACED_INTERVALS and not self._closed.wait(CHECK_INTERVAL):
            call = self._file.call
            if call is not None and call is previous and call is not reported:
                log.warning(
                    "the node of %s is still running %s. If that never ends, %s",
                    self._data_dir,
                    str(call),
                    ADVICE,
                )
                reported = call
            if not self._is_replaying and self._replica.applied_below > applied_below:
                intervals += 1
            previous = call
            applied_below = self._replica.applied_below
        executor_of(self._replica).tracer = None
