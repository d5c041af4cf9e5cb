"""`paxos timers`: lists, retries or discards failed timers, and corrects the log's time."""

import argparse
import asyncio
import re
from datetime import timedelta
from typing import Final

from msgspec import msgpack

from paxos.cli._cluster.requests import read_log_cluster, run_request
from paxos.cli._shell.output import FAILED, OK, Answer, Output
from paxos.cli._shell.values import utf8
from paxos.errors import MisuseError
from paxos.objects._client.client import ObjectClient
from paxos.objects._machine.failed_calls import MAX_LISTED
from paxos.objects._machine.machine import Objects
from paxos.runtime import Cluster, LogClient
from paxos.state_machine import Call
from paxos.state_machine._errors import UnknownCommandError

POLL_INTERVAL: Final = 0.1
"""Seconds between two looks at what a command waits for."""

MIN_TICK_TIMEOUT: Final = 5.0
"""Seconds to wait for the leader's ticks, however short the timeout of a call is."""


def timers(options: argparse.Namespace, out: Output) -> Answer:
    """Run the action that the flags select."""
    actions = [options.retry, options.discard, options.reset_clock, options.confirm_gap]
    if actions.count(True) > 1:
        raise MisuseError("give only one of --retry, --discard, --reset-clock and --confirm-gap")
    if options.key and options.reset_clock:
        raise MisuseError("--reset-clock takes no keys")
    if options.key and options.confirm_gap:
        raise MisuseError("--confirm-gap takes no keys")
    if options.discard and options.all == bool(options.key):
        raise MisuseError("either name the KEY of each timer to discard, or pass --all")
    return run_request(_run(read_log_cluster(options), options, out))


async def _run(cluster: Cluster, options: argparse.Namespace, out: Output) -> Answer:
    keys = _encode_keys(options.key) if options.key else None
    async with LogClient(cluster) as log_client:
        client = await ObjectClient(cluster, log_client).with_timeout(options.timeout)
        if options.reset_clock:
            seconds = await client.change(Objects.reset_time.call()) / 1000
            out.print(f"Moved now() back by {seconds:.0f} s, to the leader's time")
            return OK, {"seconds": seconds}
        if options.confirm_gap:
            return await _confirm_gap(client, out)
        if not options.retry and not options.discard:
            return OK, {"timers": await _list(client, keys, out)}
        action = Objects.retry_failed if options.retry else Objects.discard_failed
        count = await client.change(action.call(keys))
        if keys and not count:
            return FAILED, {"error": "no failed timer has such a key: run `paxos timers`"}
        out.print(f"{'Retried' if options.retry else 'Discarded'}: {count}")
        if options.retry and count and not await _have_run(client, options.timeout):
            error = "the timers are still running: run `paxos timers` later, to see if any fails"
            return FAILED, {"count": count, "error": error}
        left = await _list(client, keys, out)
    if left:
        return FAILED, {"count": count, "timers": left, "error": f"failed again: {len(left)}"}
    return OK, {"count": count, "timers": left}


async def _have_run(client: ObjectClient, timeout: float) -> bool:
    """Wait for the due timers. Unless the class is classic, they run after the retry's entry."""
    clock = asyncio.get_running_loop().time
    deadline = clock() + timeout
    last = await _ask(client, Objects.last_due.call())
    while last is not None and await _ask(client, Objects.is_due.call(last)):
        if clock() >= deadline:
            return False
        await asyncio.sleep(POLL_INTERVAL)
    return True


async def _has_ticked(client: ObjectClient) -> bool:
    """Wait until the leader has compared the clocks with the log, which it does at each tick.

    Only ticks make a lease expire, and they stop in an idle cluster unless there is one.
    """
    clock = asyncio.get_running_loop().time
    lease = client.client.rng.getrandbits(62)
    await client.change(Objects.open_lease.call(lease, 1))
    deadline = clock() + max(client.timeout, MIN_TICK_TIMEOUT)
    while await _ask(client, Objects.tokens.call(lease)) is not None:
        if clock() >= deadline:
            return False
        await asyncio.sleep(POLL_INTERVAL)
    return True


async def _confirm_gap(client: ObjectClient, out: Output) -> Answer:
    if not await _has_ticked(client):
        error = "nothing was confirmed, because the leader has not read the clocks yet: try again"
        return FAILED, {"error": error}
    gap = await client.change(Objects.confirm_gap.call())
    seconds = gap.milliseconds // 1000
    if gap.timers:
        length = timedelta(seconds=seconds)
        out.print(f"Confirmed a gap of {length}. Released TTLs, delays and timers: {gap.timers}")
    else:
        out.print("No gap waits for a confirmation")
    return OK, {"seconds": seconds, "count": gap.timers}


async def _list(client: ObjectClient, keys: list[bytes] | None, out: Output) -> list[object]:
    try:
        failed = await _ask(client, Objects.list_failed.call(keys))
    except UnknownCommandError:  # the log has no objects yet
        failed = []
    for timer in failed:
        out.print(f"{timer.attribute}[{timer.key}]  {timer.call}  {timer.reason}")
    count = len(failed)
    if count == MAX_LISTED:
        count = await _ask(client, Objects.count_failed.call(keys))
    shown = f" (the oldest {len(failed)} are shown)" if count > len(failed) else ""
    out.print(f"Failed timers: {count}{shown}")
    return [timer._asdict() for timer in failed]


async def _ask[R](client: ObjectClient, query: Call[R]) -> R:
    return await client.client.ask(client.marked(query), timeout=client.timeout)


def _encode_keys(words: list[str]) -> list[bytes]:
    """Encode each word as a string, and also as an integer if it is one."""
    keys: list[str | int] = []
    for word in words:
        utf8("KEY", word)
        keys.append(word)
        if re.fullmatch(r"-?[0-9]{1,20}", word) and -(2**63) <= int(word) < 2**64:
            keys.append(int(word))
    return [msgpack.encode(key) for key in keys]
