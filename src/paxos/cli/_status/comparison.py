"""How `paxos status` waits for a comparison of the members' whole states, and what it shows."""

import asyncio
from collections.abc import AsyncGenerator, Callable, Collection, Mapping
from contextlib import AsyncExitStack, aclosing, suppress
from itertools import combinations
from typing import Final, TypeAlias

from paxos._engine.capacity.quota import mebibytes
from paxos._engine.divergence.findings import MANUAL, Findings, Reading, Stage, unique
from paxos._engine.divergence.markers import Backoff, Next, next_for
from paxos._wire import rpc
from paxos.cli._status.replies import ask_each, read_findings
from paxos.errors import FaultError
from paxos.runtime import Cluster, LogClient
from paxos.runtime._errors import AccessDeniedError, RefusedError
from paxos.state_machine._inspection.checksums import (
    Checksums,
    differing_names,
    incomparable_names,
)

ANSWER_SECONDS: Final = 10.0
"""A comparison fails if a member does not answer for this long."""

STALL_SECONDS: Final = 60.0
"""It also fails if no member advances for this long."""

MAX_MARKERS: Final = 6
"""It also fails once it has needed this many markers, because it keeps starting over."""

FIRST_POLL_DELAY: Final = 0.05
MAX_POLL_DELAY: Final = 0.5

LINK: Final = f"See {MANUAL}#compare-the-members"

Members: TypeAlias = Mapping[str, Findings]


class StalledError(FaultError):
    """A comparison has not finished."""


def readings_in(members: Members) -> dict[str, Reading]:
    """Return how far each member has read its state."""
    return {name: each.reading for name, each in members.items()}


def can_compare(members: Members, leader: str) -> bool:
    """Whether the leader can append a marker, and two members can read their states there."""
    return leader in members and len(members) > 1


async def compare(
    cluster: Cluster, leader: str, before: Members, show: Callable[[str], None]
) -> Members:
    """Have the members read their states at a new marker, and return their findings then.

    Raises `StalledError`, and the errors of a call.
    """
    clock = asyncio.get_running_loop().time
    since = max(reading.applied_below for reading in readings_in(before).values())
    backoff = Backoff()
    watchdog = _Watchdog(since, clock())
    async with (
        LogClient(cluster, node_id=leader) as client,
        aclosing(_polls(cluster, readings_in(before))) as polls,
    ):
        while True:
            members = await anext(polls)
            readings = readings_in(members)
            step = next_for(readings.values(), since)
            if step is Next.NOTHING:
                return members
            progress = _describe_progress(readings, since)
            show(progress)
            if watchdog.has_stalled(readings, clock()):
                raise StalledError(
                    f"the comparison has stalled: {progress}. Check the logs of the members that "
                    "are behind, and try again"
                )
            if step is Next.MARKER and backoff.claim(clock()):
                await _request_marker(client)


async def _request_marker(client: LogClient) -> None:
    request = rpc.AskToCompare(number=0)
    try:
        await client._request(request, ANSWER_SECONDS, changes=False)  # pyright: ignore[reportPrivateUsage] - only for operators
    except AccessDeniedError:
        raise
    except RefusedError as error:
        raise StalledError(f"the leader refuses the comparison: {error}. Try again") from error


async def _polls(cluster: Cluster, node_ids: Collection[str]) -> AsyncGenerator[Members]:
    """Keep yielding the findings of these nodes. Raises `StalledError`."""
    clients: dict[str, LogClient] = {}

    async def ask(node_id: str) -> Findings | None:
        with suppress(FaultError):
            return await read_findings(clients[node_id], ANSWER_SECONDS)
        return None

    async with AsyncExitStack() as stack:
        for node_id in node_ids:
            client = LogClient(cluster, node_id=node_id, pinned=True)
            clients[node_id] = await stack.enter_async_context(client)
        delay = FIRST_POLL_DELAY
        while True:
            replies = await ask_each(node_ids, ask)
            silent = [name for name, reply in replies.items() if reply is None]
            if silent:
                raise StalledError(f"{', '.join(silent)} stopped answering during the comparison")
            yield {name: reply for name, reply in replies.items() if reply is not None}
            await asyncio.sleep(delay)
            delay = min(2 * delay, MAX_POLL_DELAY)


class _Watchdog:
    """Notices that a comparison makes no progress."""

    def __init__(self, since: int, now: float) -> None:
        self._markers = {since}
        self._positions: list[tuple[int, int, int]] = []
        self._advanced_at = now

    def has_stalled(self, readings: Mapping[str, Reading], now: float) -> bool:
        newest = max(*self._markers, *(reading.marked_below for reading in readings.values()))
        self._markers.add(newest)
        positions = [
            (min(reading.applied_below, newest), reading.marked_below, reading.read_bytes)
            for reading in readings.values()
        ]
        if positions != self._positions:
            self._positions = positions
            self._advanced_at = now
        return len(self._markers) > MAX_MARKERS or now >= self._advanced_at + STALL_SECONDS


def _describe_progress(readings: Mapping[str, Reading], since: int) -> str:
    newest = max(reading.marked_below for reading in readings.values())
    parts: list[str] = []
    for node_id, reading in readings.items():
        if reading.applied_below < max(since, newest):
            parts.append(f"{node_id} is catching up")
        elif reading.marked_below <= since or reading.marked_below < newest:
            parts.append(f"{node_id} has not begun")
        elif reading.stage is Stage.RUNNING:
            parts.append(f"{node_id} has read {mebibytes(reading.read_bytes)}")
        else:
            parts.append(f"{node_id} has finished")
    return ", ".join(parts)


def differing_pairs(members: Members) -> list[str]:
    """Return the pairs of members whose states have differed at the latest marker."""
    states = _states_at_marker(members)
    return [
        f"{one} and {other}"
        for one, other in combinations(states, 2)
        if differing_names(states[one], states[other])
    ]


def doubts_in(members: Members) -> list[str]:
    """Name the members, and the parts of the state, that the latest marker could not compare."""
    readings = readings_in(members)
    doubts: list[str] = []
    failed = [name for name, reading in readings.items() if reading.stage is Stage.FAILED]
    if failed:
        doubts.append(f"the state of {', '.join(failed)} could not be read, as its log explains")
    pairs = combinations(_states_at_marker(members).values(), 2)
    parts = unique(name for one, other in pairs for name in incomparable_names(one, other))
    if parts:
        doubts.append(f"{', '.join(parts)} cannot be compared, because the members' formats differ")
    return [f"{doubt}. {LINK}" for doubt in doubts]


def _states_at_marker(members: Members) -> dict[str, Checksums]:
    readings = readings_in(members)
    newest = max((reading.marked_below for reading in readings.values()), default=0)
    return {
        node_id: members[node_id].states.get(newest, {})
        for node_id, reading in readings.items()
        if reading.marked_below == newest and reading.stage is Stage.DONE
    }
