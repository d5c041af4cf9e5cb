"""Runs the command of `paxos lock` as if its caller had started it, and forwards signals to it.

Without a controlling terminal, the command gets its own process group. With one, it stays in ours,
as under flock(1): only the foreground group may use the terminal, and the other programs of a
pipeline need it too.
"""

import asyncio
import errno
import os
import shutil
import signal
import sys
from collections.abc import Generator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE, Popen
from typing import Final
lazy import ctypes

from paxos.cli._locks import processes
from paxos.cli._locks.processes import KILL_AFTER, ProcessInfo, ProcessTree, process_table

FATAL_SIGNALS: Final = (
    "SIGHUP",
    "SIGINT",
    "SIGQUIT",
    "SIGTERM",
    "SIGUSR1",
    "SIGUSR2",
    "SIGALRM",
    "SIGABRT",
    "SIGPWR",
)
"""The signals that programs send each other, and that end a process by default."""

MIN_POLL_INTERVAL: Final = 0.01
MAX_POLL_INTERVAL: Final = 0.25
"""Seconds between checks for processes that have outlived the command."""

PR_SET_CHILD_SUBREAPER: Final = 36


def fatal_signals() -> list[int]:
    """Return the fatal signals of this system that the caller does not ignore, as `nohup` does."""
    numbers: list[int] = [getattr(signal, name) for name in FATAL_SIGNALS if hasattr(signal, name)]
    if sys.platform == "linux":
        numbers.extend(range(signal.SIGRTMIN, signal.SIGRTMAX + 1))
    return [number for number in numbers if not _is_ignored(number)]


def _is_ignored(number: int) -> bool:
    return signal.getsignal(number) is signal.SIG_IGN


def caller_environment() -> dict[str, str]:
    """Return the environment without the `LC_CTYPE` that Python sets in the C locale (PEP 538)."""
    environment = dict(os.environ)
    if environment.get("LC_CTYPE") in {"C.UTF-8", "C.utf8", "UTF-8"}:
        with suppress(OSError):
            original = os.fsdecode(Path("/proc/self/environ").read_bytes())
            del environment["LC_CTYPE"]
            for entry in original.split("\0"):
                name, _, value = entry.partition("=")
                if name == "LC_CTYPE":
                    environment.setdefault(name, value)
    return environment


def _has_terminal() -> bool:
    """Whether there is a controlling terminal. A password prompt uses it, whatever stdin is."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return False
    return True


@contextmanager
def _signals_blocked() -> Generator[None]:
    """Block all signals, so that a helper process starts with them blocked."""
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


class Watchdog:
    """A process that terminates the process tree if `paxos lock` is killed."""

    def __init__(self, shared_group: int | None) -> None:
        """Start the process, in a process group of its own."""
        command = [sys.executable, "-IS", processes.__file__]
        if shared_group is not None:
            command.append(str(shared_group))
        # We keep the reading end too, so that writing never causes SIGPIPE.
        self._reader, self._writer = os.pipe()
        os.set_blocking(self._writer, False)
        with _signals_blocked():
            self.process = Popen(  # noqa: S603 - our own script
                command, stdin=self._reader, stdout=DEVNULL, stderr=DEVNULL, process_group=0
            )

    def add(self, pid: int, start_time: int) -> None:
        """Report a descendant of the command."""
        self._write(f"descendant {pid} {start_time}")

    def add_this_process(self) -> None:
        """Report the command from its own process, so that it never runs unwatched."""
        process = processes.read_process(os.getpid())
        start_time = 0 if process is None else process.start_time
        self._write(f"command {os.getpid()} {start_time}")

    def _write(self, line: str) -> None:
        with suppress(BlockingIOError):  # the watchdog is gone
            os.write(self._writer, f"{line}\n".encode())

    def close(self) -> None:
        """End the watchdog, and leave the tree alone."""
        self.process.kill()
        self.process.wait()
        os.close(self._reader)
        os.close(self._writer)


class GroupProbe:
    """Tells whether a signal was sent to our whole process group, as by Ctrl-C or `kill %1`.

    A command in that group has then received it already, and many programs skip their cleanup on
    a second one. The kernel does not say to whom a signal was addressed. So the probe is an idle
    process in the group that blocks all signals: those for the group stay pending there.
    """

    def __init__(self) -> None:
        """Start the process, if this system can show its pending signals."""
        self.process = self._start()
        self._pending = 0
        """A bit for each signal that the group has received, and that nobody has asked about."""

    @staticmethod
    def _start() -> Popen[bytes] | None:
        cat = shutil.which("cat", path=os.defpath)
        if cat is not None and processes.has_process_table():
            with suppress(OSError), _signals_blocked():
                return Popen([cat], stdin=PIPE, stdout=DEVNULL, stderr=DEVNULL)  # noqa: S603 - a fixed program
        return None

    def has_received(self, number: int) -> bool:
        """Whether the group has received this signal since the last such call."""
        if self.process is None:
            return number in {signal.SIGINT, signal.SIGQUIT}  # presumably from the keyboard
        successor = self._start()  # pending signals cannot be cleared from outside
        for line in Path(f"/proc/{self.process.pid}/status").read_bytes().splitlines():
            if line.startswith(b"ShdPnd:"):
                self._pending |= int(line.split()[1], 16)
        self.close()
        self.process = successor
        bit = 1 << (number - 1)
        was_received = bool(self._pending & bit)
        self._pending &= ~bit
        return was_received

    def close(self) -> None:
        """End the process."""
        if self.process is not None:
            self.process.kill()
            self.process.communicate()


class Supervisor:
    """Runs one command."""

    _command: Popen[bytes]
    _tree: ProcessTree
    _watchdog: Watchdog

    def __init__(self) -> None:
        """Prepare to run a command."""
        self._shared_group = os.getpgrp() if _has_terminal() else None
        self._probe: GroupProbe | None = None
        self._other_children: set[int] = set()
        """Our children from before the command, such as the `tee` of `> >(tee log)`."""

        self._was_signaled = False
        self._has_ended = False
        self._got_ctrl_c = False
        self.has_started = False
        self.was_interrupted = False
        """Whether Ctrl-C killed the command."""

    async def run(
        self, program: Sequence[str], environment: Mapping[str, str], stdout: int | None
    ) -> int:
        """Run the command, and return its status as a shell would. Cancellation terminates it."""
        loop = asyncio.get_running_loop()
        # This also replaces an inherited SIG_IGN, which would discard the command's status.
        loop.add_signal_handler(signal.SIGCHLD, self._reap_orphans)
        with ExitStack() as stack:
            stack.callback(self._end)
            self._watchdog = Watchdog(self._shared_group)
            stack.callback(self._watchdog.close)
            if self._shared_group is not None:
                _adopt_orphans()
                self._probe = GroupProbe()
                stack.callback(self._probe.close)
            self._other_children = {child.pid for child in _own_children(process_table())}
            self._install_handlers(loop)
            self._command = self._start(program, environment, stdout)
            self.has_started = True
            self._tree = ProcessTree(self._command.pid, self._shared_group)
            status = await self._wait()
        self.was_interrupted = self._got_ctrl_c and status == -signal.SIGINT
        # `Popen` reports death by signal N as -N, and a shell as 128 + N.
        return status if status >= 0 else 128 - status

    def _end(self) -> None:
        """Ignore all later signals: the tree's PIDs may be reused."""
        self._has_ended = True

    def _install_handlers(self, loop: asyncio.AbstractEventLoop) -> None:
        for number in fatal_signals():
            loop.add_signal_handler(number, self._forward, number)
        if self._shared_group is None:  # otherwise, the terminal sends these to the command
            if not _is_ignored(signal.SIGTSTP):
                loop.add_signal_handler(signal.SIGTSTP, self._suspend)
            if not _is_ignored(signal.SIGWINCH):
                loop.add_signal_handler(signal.SIGWINCH, self._send, signal.SIGWINCH)

    def _start(
        self, program: Sequence[str], environment: Mapping[str, str], stdout: int | None
    ) -> Popen[bytes]:
        for descriptor, stream in enumerate((sys.__stdin__, sys.__stdout__, sys.__stderr__)):
            if stream is None:  # the caller had closed it, and `main` has opened /dev/null there
                os.set_inheritable(descriptor, False)

        def start(*words: str) -> Popen[bytes]:
            return Popen(  # noqa: S603 - running the user's command is the purpose
                words,
                env=environment,
                stdout=stdout,
                close_fds=False,  # only the caller's descriptors are inheritable
                # 0 creates a new process group, and None keeps ours.
                process_group=0 if self._shared_group is None else None,
                preexec_fn=self._watchdog.add_this_process,  # noqa: PLW1509 - it takes no lock
            )

        try:
            return start(*program)
        except OSError as error:
            if error.errno != errno.ENOEXEC:
                raise
        # Like execvp(3), treat a file without `#!` as a shell script.
        return start("/bin/sh", shutil.which(program[0]) or program[0], *program[1:])

    async def _wait(self) -> int:
        """Wait for the command. After a signal, also wait for the rest of its tree."""
        exited = asyncio.get_running_loop().run_in_executor(None, self._command.wait)
        try:
            status = await asyncio.shield(exited)
            if self._was_signaled or status < 0:  # negative if a signal killed it
                await self._wait_for_tree()
        except asyncio.CancelledError:
            self._send(signal.SIGTERM)
            try:
                with suppress(TimeoutError):
                    async with asyncio.timeout(KILL_AFTER):
                        await asyncio.shield(exited)
                        await self._wait_for_tree()
            finally:
                self._send(signal.SIGKILL)
            raise
        return status

    async def _wait_for_tree(self) -> None:
        interval = MIN_POLL_INTERVAL
        # Look twice, because one scan misses a process that forks and exits meanwhile.
        while self._tree.is_running(self._scan()) or self._tree.is_running(self._scan()):
            await asyncio.sleep(interval)
            interval = min(2 * interval, MAX_POLL_INTERVAL)

    def _scan(self) -> list[ProcessInfo]:
        """Return the process table, and tell the tree and the watchdog about new processes."""
        table = process_table()
        if self._shared_group is not None:
            for process in processes.with_descendants(self._children(table), table):
                identity = process.pid, process.start_time
                if identity not in self._tree.known:
                    self._tree.known.add(identity)
                    self._watchdog.add(*identity)
        return table

    def _children(self, table: list[ProcessInfo]) -> list[ProcessInfo]:
        """Return the command, and the orphans that we have adopted."""
        others = set(self._other_children)
        if self._probe is not None and self._probe.process is not None:
            others.add(self._probe.process.pid)
        return [child for child in _own_children(table) if child.pid not in others]

    def _reap_orphans(self) -> None:
        if self._has_ended:
            return
        for child in self._children(self._scan()):
            if child.is_zombie and child.pid != self._command.pid:
                with suppress(ChildProcessError):
                    os.waitpid(child.pid, os.WNOHANG)

    def _send(self, number: int) -> None:
        if not self._has_ended:
            self._tree.send(number, self._scan())

    def _forward(self, number: int) -> None:
        if self._has_ended:
            return
        self._was_signaled = True
        is_for_group = self._probe is not None and self._probe.has_received(number)
        if is_for_group and number == signal.SIGINT:
            self._got_ctrl_c = True
        table = self._scan()
        self._tree.send(number, table, skip_shared=is_for_group)
        if self._tree.is_stopped(table):  # it would keep the lock, and never handle the signal
            self._tree.send(signal.SIGCONT, table)

    def _suspend(self) -> None:
        """Stop the tree and then this process, so that nothing runs as the lock expires."""
        self._send(signal.SIGTSTP)
        loop = asyncio.get_running_loop()
        loop.remove_signal_handler(signal.SIGTSTP)
        signal.raise_signal(signal.SIGTSTP)  # it has no effect in an orphaned process group
        loop.add_signal_handler(signal.SIGTSTP, self._suspend)
        self._send(signal.SIGCONT)


def _own_children(table: list[ProcessInfo]) -> list[ProcessInfo]:
    return [process for process in table if process.parent == os.getpid()]


def _adopt_orphans() -> None:
    """Become the parent of orphaned descendants, which could otherwise not be recognized."""
    if sys.platform == "linux":
        with suppress(ImportError):
            libc = ctypes.CDLL(None)
            enable = ctypes.c_ulong(1)
            unused = ctypes.c_ulong(0)
            libc.prctl(PR_SET_CHILD_SUBREAPER, enable, unused, unused, unused)
