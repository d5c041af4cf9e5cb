"""Finds and signals the processes of a command that `paxos lock` runs.

This file is also the watchdog's script, so it imports only the standard library.
"""

# ruff: noqa: PTH115, PTH123, PTH208 - `pathlib` would slow the start of the watchdog

import os
import signal
import sys
import time
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Final, NamedTuple

KILL_AFTER: Final = 1.5
"""Seconds from SIGTERM to SIGKILL. The next holder gets a lost lock at least 2 seconds later."""


class ProcessInfo(NamedTuple):
    """An entry of the process table."""

    pid: int
    parent: int
    group: int
    start_time: int
    """Distinguishes this process from a later one with the same PID."""

    is_stopped: bool = False
    is_zombie: bool = False


def has_process_table() -> bool:
    """Whether `/proc` lists the processes of our PID namespace, as on Linux."""
    with suppress(OSError):
        return os.readlink("/proc/self") == str(os.getpid())
    return False


def read_process(pid: int) -> ProcessInfo | None:
    """Return a process, or None if it is gone. See proc_pid_stat(5)."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            # Skip the PID and the command name, which is in parentheses and may contain any
            # character. So `fields[i]` is field i + 3 of the man page.
            fields = file.read().rpartition(b")")[2].split()
        state = fields[0]
        threads = int(fields[17])  # the state is only that of the main thread
        return ProcessInfo(
            pid,
            parent=int(fields[1]),
            group=int(fields[2]),
            start_time=int(fields[19]),
            is_stopped=state == b"T",
            is_zombie=state == b"Z" and threads <= 1,
        )
    except OSError, IndexError:
        return None


def process_table() -> list[ProcessInfo]:
    """Return all visible processes, or none on a system without a process table."""
    if not has_process_table():
        return []
    found = [read_process(int(name)) for name in os.listdir("/proc") if name.isdecimal()]
    return [process for process in found if process is not None]


def with_descendants(
    roots: Iterable[ProcessInfo], table: Iterable[ProcessInfo]
) -> list[ProcessInfo]:
    """Return these processes and their descendants, parents first."""
    children: dict[int, list[ProcessInfo]] = {}
    for process in table:
        children.setdefault(process.parent, []).append(process)
    found = list(roots)
    for process in found:  # the list grows
        found.extend(children.pop(process.pid, ()))
    return list(dict.fromkeys(found))


def send(target: int, number: int) -> bool:
    """Signal a process, or a process group if `target` is negative. Return whether it exists."""
    try:
        os.kill(target, number)
    except ProcessLookupError:
        return False
    except PermissionError:  # it has changed its user
        return True
    return True


class ProcessTree:
    """A command, and those of its descendants that have not left for another process group.

    If the command has its own process group, the tree is that group. If it shares the group of its
    caller, the tree's processes can be recognized only by their ancestry.
    """

    def __init__(self, command: int, shared_group: int | None) -> None:
        """Describe the tree of the process `command`."""
        self.command = command
        self.shared_group = shared_group
        self.known: set[tuple[int, int]] = set()
        """The PID and start time of each process that is known to descend from the command."""

    def _members(self, table: Collection[ProcessInfo]) -> list[ProcessInfo]:
        if self.shared_group is None:
            return [process for process in table if process.group == self.command]
        roots = [process for process in table if (process.pid, process.start_time) in self.known]
        family = with_descendants(roots, table)
        self.known = {(process.pid, process.start_time) for process in family}
        groups = self.shared_group, self.command  # the command may start a group itself
        return [
            process for process in family if process.group in groups or process.pid == self.command
        ]

    def is_running(self, table: Collection[ProcessInfo]) -> bool:
        """Whether any process of the tree has not exited yet."""
        members = self._members(table)
        if members:
            return not all(process.is_zombie for process in members)
        return send(-self.command, 0)  # the table may be incomplete

    def is_stopped(self, table: Collection[ProcessInfo]) -> bool:
        """Whether any process of the tree is stopped."""
        return any(process.is_stopped for process in self._members(table))

    def send(
        self, number: int, table: Collection[ProcessInfo], *, skip_shared: bool = False
    ) -> None:
        """Signal each process once. With `skip_shared`, omit those in the shared group."""
        send(-self.command, number)
        if self.shared_group is None:
            return
        if not table and not skip_shared:
            send(self.command, number)
        for process in self._members(table):
            is_skipped = skip_shared and process.group == self.shared_group
            if process.group != self.command and not is_skipped:
                send(process.pid, number)


def watch_over(shared_group: int | None) -> None:
    """Terminate a process tree when standard input ends, even if `paxos lock` gets SIGKILL.

    Each line of the input has the role, the PID and the start time of a process.
    """
    tree = None
    for line in sys.stdin:
        role, pid, start_time = line.split()
        if tree is None or role == "command":  # the first attempt to start it may have failed
            tree = ProcessTree(int(pid), shared_group)
        tree.known.add((int(pid), int(start_time)))
    if tree is not None:
        tree.send(signal.SIGTERM, process_table())
        time.sleep(KILL_AFTER)  # they are not our children, so we cannot wait for them
        tree.send(signal.SIGKILL, process_table())


if __name__ == "__main__":
    watch_over(int(sys.argv[1]) if sys.argv[1:] else None)
