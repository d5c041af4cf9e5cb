"""Lock commands: `paxos locks` lists and releases them, and `paxos lock` runs a command in one."""

import argparse
import asyncio
import logging
import os
import shutil
import signal
from collections.abc import AsyncGenerator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from datetime import timedelta
from typing import NoReturn

from paxos._engine.pacing.defaults import DEFAULT_TIMEOUT
from paxos._engine.pacing.timeouts import stretched
from paxos.cli._cluster.requests import read_log_cluster, run_request
from paxos.cli._locks.periods import AlreadyClaimedError, Period
from paxos.cli._locks.supervisor import Supervisor, caller_environment, fatal_signals
from paxos.cli._shell.output import FAILED, OK, Answer, Output, encode_json, write_line
from paxos.objects import FaultError, HeldLock, LockLostError, UnavailableError
from paxos.objects._client.cluster import ObjectCluster, connect
from paxos.objects._leases.locks import LEASE_DURATION
from paxos.objects._machine.structs import Contender, LockInfo

UNAVAILABLE = 69
BUSY = 75
LOST = 76
"""The exit codes of `paxos lock` itself. They are from sysexits.h, which few commands use."""

CANNOT_RUN = 126
NOT_FOUND = 127
"""The exit codes of a shell for a command that does not start."""

STDERR = 2


def locks(options: argparse.Namespace, out: Output) -> Answer:
    """List the holders and waiters of all locks, or take one lock away from its holders."""

    async def run() -> Answer:
        async with connect(read_log_cluster(options), timeout=options.timeout) as cluster:
            if options.force_release is None:
                return _show(await cluster.list_locks(), out)
            return await _force_release(cluster, options.force_release, out)

    return run_request(run())


def _show(infos: list[LockInfo], out: Output) -> Answer:
    for info in infos:
        out.print(f"{info.name}: {info.kind}")
        for claim in (*info.holders, *info.waiters):
            out.print(f"  {_describe(claim, info.kind)}")
    if not infos:
        out.print("No lock is held")
    return OK, {"locks": infos}


def _describe(claim: Contender, kind: str) -> str:
    facts = [f"held with token {claim.token}" if claim.token else "waiting"]
    if kind == "rwlock":
        facts.append("writer" if claim.exclusive else "reader")
    if claim.pid is None:
        facts.append("unknown process")
    else:
        facts.append(f"host {claim.host}, PID {claim.pid}")
    if claim.note:
        facts.append(f"note {claim.note!r}")
    if claim.held_for is not None:
        facts.append(f"for {timedelta(seconds=int(claim.held_for))}")
    return ", ".join(facts)


async def _force_release(cluster: ObjectCluster, name: str, out: Output) -> Answer:
    """Release the current holders by their claims, so that no later holder is affected."""
    tokens: list[int] = []
    for claim in await cluster.contenders(name):
        if not claim.token:  # it only waits
            continue
        was_released = await cluster.force_release(claim)
        if was_released:
            tokens.append(claim.token)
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
    if logging.lastResort is not None:  # the command's own error reports a lost lock
        logging.lastResort.addFilter(_is_not_lost_lock)
    try:
        return asyncio.run(_run_until_signaled(options))
    except AlreadyClaimedError:
        return OK, {"ran": False}
    except LockLostError as error:
        return LOST, {"ran": True, "error": f"{error}. The command was terminated"}
    except FaultError as error:  # including `UnavailableError`, which is also a `TimeoutError`
        return UNAVAILABLE, {"ran": False, "error": str(error)}
    except TimeoutError:
        return BUSY, {"ran": False, "error": f"{options.name!r} is busy: see `paxos locks`"}
    except OSError as error:
        return CANNOT_RUN, {"ran": False, "error": f"cannot run {program!r}: {error.strerror}"}


def _is_not_lost_lock(record: logging.LogRecord) -> bool:
    return getattr(record, "error_type", None) is not LockLostError


async def _run_until_signaled(options: argparse.Namespace) -> Answer:
    """Run the command. If a signal arrives before it starts, leave the lock's queue and exit."""
    running = asyncio.create_task(_run_locked(options))
    received_signals: list[int] = []

    def cancel(signal_number: int) -> None:
        if received_signals:  # a second signal does not wait for the cleanup
            _exit_by_signal(signal_number)
        received_signals.append(signal_number)
        running.cancel()

    for signal_number in fatal_signals():
        if signal_number != signal.SIGINT:  # `asyncio.run` handles it
            asyncio.get_running_loop().add_signal_handler(signal_number, cancel, signal_number)
    try:
        return await running
    finally:
        if received_signals:
            _exit_by_signal(received_signals[0])


async def _run_locked(options: argparse.Namespace) -> Answer:
    supervisor = Supervisor()
    session_ttl = options.session_ttl or LEASE_DURATION
    settings = read_log_cluster(options)
    timeout = stretched(DEFAULT_TIMEOUT, settings.timing)  # `--timeout` is for a busy lock
    async with connect(settings, timeout=timeout, session_ttl=session_ttl) as cluster:
        await cluster.contenders(options.name)  # fail during an outage, instead of waiting
        block: AbstractAsyncContextManager[HeldLock]
        if options.once_per:
            block = _lock_once_per_period(cluster, options, supervisor)
        else:
            block = cluster.lock(options.name, timeout=options.timeout)
        async with block as held:
            environment = caller_environment() | {"PAXOS_FENCING_TOKEN": str(held.fencing_token)}
            stdout = STDERR if options.json else None  # keep our stdout for the JSON
            status = await supervisor.run(options.program, environment, stdout)
    result = {"ran": True, "status": status, "fencing_token": held.fencing_token}
    if supervisor.was_interrupted:  # a calling script continues unless we die of Ctrl-C too
        if options.json:
            write_line(encode_json({"ok": False, **result}))
        _exit_by_signal(signal.SIGINT)
    return status, result


@asynccontextmanager
async def _lock_once_per_period(
    cluster: ObjectCluster, options: argparse.Namespace, supervisor: Supervisor
) -> AsyncGenerator[HeldLock]:
    """Hold the lock, and claim the period. The claim remains only if the command starts."""
    period = Period(cluster, options.name, options.once_per)
    block = cluster.lock(options.name, timeout=options.timeout)
    try:
        async with period.lock_and_claim(block) as held:
            yield held
    except AlreadyClaimedError:
        if not options.quiet:
            await _report_skip(period, options.name)
        raise
    except LockLostError as error:
        if supervisor.has_started:
            raise
        raise UnavailableError(f"{error}. The command was not started") from error
    finally:
        if not supervisor.has_started:
            await period.withdraw_claim()


async def _report_skip(period: Period, name: str) -> None:
    with suppress(FaultError):  # the outcome is known even without a reason
        reason = await period.describe_old_claim()
        if reason is not None:
            Output(stderr=True).print(f"paxos: skipped {name!r}: {reason}")


def _exit_by_signal(number: int) -> NoReturn:
    signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)
    os._exit(128 + number)  # PID 1 of a container ignores the default action
