"""Lock commands: `paxos locks` lists and releases them, and `paxos lock` runs a command in one."""

import argparse
import asyncio
import os
import shutil
import signal
import socket
import sys
import time
from collections.abc import Generator
from contextlib import contextmanager, suppress
from subprocess import DEVNULL, PIPE, Popen
from typing import IO, Final, cast

from paxos.cli.client import read_log_cluster, run_request
from paxos.cli.output import FAILED, OK, Answer, Output
from paxos.objects.cluster import ObjectCluster, connect
from paxos.objects.errors import FaultError, LockLostError
from paxos.objects.records import Contender, LockInfo

UNAVAILABLE, BUSY, LOST = 69, 75, 76
"""The exit codes of `paxos lock` itself. They are from sysexits.h, which few commands use."""

CANNOT_RUN, NOT_FOUND = 126, 127
"""The exit codes of a shell for a command that does not start."""

FORWARDED: Final = ("SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM", "SIGUSR1", "SIGUSR2")

KILL_AFTER: Final = 1.5
"""Seconds from SIGTERM to SIGKILL. The next holder gets a lost lock at least 2 seconds later."""

WATCHDOG: Final = f"""import os, signal, sys, time
for target in map(int, sys.stdin.readlines()):
    os.kill(target, signal.SIGTERM), time.sleep({KILL_AFTER}), os.kill(target, signal.SIGKILL)"""
"""Terminates the command when its input ends, which happens even if `paxos lock` gets SIGKILL."""


def locks(options: argparse.Namespace, out: Output) -> Answer:
    """List the holders and waiters of all locks, or take one lock away from its holders."""

    async def run() -> Answer:
        async with connect(read_log_cluster(options), timeout=options.timeout) as cluster:
            if options.force_release is None:
                return _show(await cluster.list_locks(), out)
            return await _force_release(cluster, options.force_release, out)

    return run_request(run())


def _show(found: list[LockInfo], out: Output) -> Answer:
    for each in found:
        out.print(f"{each.name}: {each.kind}")
        for claim in (*each.holders, *each.waiters):
            out.print(f"  {_describe(claim, each.kind)}")
    if not found:
        out.print("No lock is held")
    return OK, {"locks": found}


def _describe(claim: Contender, kind: str) -> str:
    words = [
        f"held with token {claim.token}" if claim.token else "waiting",
        ("writer" if claim.exclusive else "reader") if kind == "rwlock" else "",
        "unknown process" if claim.pid is None else f"host {claim.host}, PID {claim.pid}",
        claim.note and f"note {claim.note!r}",
    ]
    return ", ".join(filter(None, words))


async def _force_release(cluster: ObjectCluster, name: str, out: Output) -> Answer:
    """Release the current holders by their claims, so that no later holder is affected."""
    holders = [claim for claim in await cluster.contenders(name) if claim.token]
    tokens = [claim.token for claim in holders if await cluster.force_release(claim)]
    if not tokens:
        return FAILED, {"error": f"the lock {name!r} is not held: `paxos locks` lists the locks"}
    out.print(f"Released {name!r}. Each former holder finds out within 7 seconds")
    return OK, {"released": tokens}


def lock(options: argparse.Namespace, _: Output) -> Answer:
    """Run a command while holding a lock, and exit with its status."""
    program: str = options.program[0]
    if os.name != "posix":
        return FAILED, {"error": "`paxos lock` needs POSIX signals: use `cluster.lock` in Python"}
    if shutil.which(program) is None:  # before a typo uses up a period
        code = CANNOT_RUN if os.path.lexists(program) else NOT_FOUND
        return code, {"ran": False, "error": f"cannot run {program!r}: check its path and mode"}
    try:
        return asyncio.run(_run_locked(options))
    except LockLostError as error:
        return LOST, {"ran": True, "error": f"{error}. The command was terminated"}
    except FaultError as error:  # including `UnavailableError`, which is also a `TimeoutError`
        return UNAVAILABLE, {"ran": False, "error": str(error)}
    except TimeoutError:
        return BUSY, {"ran": False, "error": f"{options.name!r} is busy: see `paxos locks`"}
    except OSError as error:
        return CANNOT_RUN, {"ran": False, "error": f"cannot run {program!r}: {error.strerror}"}


async def _run_locked(options: argparse.Namespace) -> Answer:
    async with connect(read_log_cluster(options)) as cluster:
        await cluster.contenders(options.name)  # fail during an outage, instead of waiting
        if options.once_per and not await _claim_period(cluster, options.name, options.once_per):
            return OK, {"ran": False}
        async with cluster.lock(options.name, timeout=options.timeout) as held:
            with _watchdog() as watchdog:
                status = await _run(options, held.fencing_token, watchdog)
    return status, {"ran": True, "status": status, "fencing_token": held.fencing_token}


async def _claim_period(cluster: ObjectCluster, name: str, period: float) -> bool:
    """Return whether this process is the first to claim the current period."""
    runs, owner = cluster.dict[int, str](f"runs:{name}"), f"{socket.gethostname()}:{os.getpid()}"
    return await runs.compare_and_set(int(time.time() // period), None, owner, ttl=2 * period)


@contextmanager
def _watchdog() -> Generator[IO[bytes]]:
    """Run `WATCHDOG` in its own process group. Yield its stdin, which takes the PID to kill."""
    command = sys.executable, "-ISc", WATCHDOG
    with Popen(command, bufsize=0, stdin=PIPE, stderr=DEVNULL, process_group=0) as it:  # noqa: S603 - our own script
        try:
            yield cast("IO[bytes]", it.stdin)
        finally:
            it.kill()


async def _run(options: argparse.Namespace, token: int, watchdog: IO[bytes]) -> int:
    """Run the command, and return its status as a shell would. A cancellation terminates it.

    It gets a process group, so that signals reach its children too. But only the foreground group
    may read from a terminal, so there it stays in ours, and gets Ctrl-C directly.
    """
    has_group, loop = not os.isatty(0), asyncio.get_running_loop()

    def send(number: int) -> None:
        with suppress(ProcessLookupError, PermissionError):
            if has_group:
                os.killpg(child.pid, number)
            elif number not in {signal.SIGINT, signal.SIGQUIT}:
                child.send_signal(number)

    for number in (signal.Signals[name] for name in FORWARDED):
        if signal.getsignal(number) is not signal.SIG_IGN:  # as under nohup
            loop.add_signal_handler(number, send, number)
    child = Popen(  # noqa: ASYNC220, S603 - no handler may run before `child` is set
        options.program,
        env=os.environ | {"PAXOS_FENCING_TOKEN": str(token)},
        stdout=sys.stderr if options.json else None,
        process_group=0 if has_group else None,
    )
    with suppress(BrokenPipeError):  # the command must be awaited even if the watchdog is gone
        watchdog.write(b"%d" % (-child.pid if has_group else child.pid))
    exited = loop.run_in_executor(None, child.wait)
    try:
        status = await asyncio.shield(exited)
    except asyncio.CancelledError:
        send(signal.SIGTERM)
        await asyncio.wait([exited], timeout=KILL_AFTER)
        send(signal.SIGKILL)
        raise
    return status if status >= 0 else 128 - status
