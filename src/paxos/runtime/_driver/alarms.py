"""Early warnings about slow disks, stalls, failing elections and low disk space, with remedies.

Certificate warnings come from `tls.watch_certificates`, and slow commands are reported by the
replica.
"""

import asyncio
import logging
import shutil
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from math import ceil
from pathlib import Path
from time import thread_time
from typing import Never, Protocol

from paxos._engine.pacing.round_trips import RoundTrips
from paxos._forks import delaying_forks
from paxos.heartbeat import NEVER, Heartbeats
from paxos.messages import NO_PROPOSAL, ProposalID
from paxos.runtime._driver.disk_thread import DiskThread
from paxos.runtime._net.outbound import Peers

TIMES = 3
"""How many slow saves or stalls trigger a warning. A single one may be chance."""

SPAN = 300.0
"""The period in which slow saves or stalls are counted, in seconds."""

MIN_FREE_BYTES = 100 << 20
"""The free bytes that every node needs, in addition to the size of its data directory."""

CHECK_INTERVAL = 60.0
"""Seconds between checks of the free disk space."""

LEADERLESS_TIMEOUT = 10.0
"""Seconds without a leader after which a node warns, if it is connected to a quorum."""

LOSS_SPAN = 60.0
"""The period in which the losses of a connected leader are counted, in seconds."""

USUAL_DELAY = 0.005
"""Seconds by which a timer may be late on a healthy host."""

MAX_ADVISED_TIMEOUT = 10.0
"""No warning advises an election timeout above this many seconds, because failovers wait for it."""

log = logging.getLogger("paxos.runtime")


class Promised(Protocol):
    """The durable state of a node."""

    @property
    def promised(self) -> ProposalID:
        """The highest ID that the node has promised."""
        ...


class Follower(Protocol):
    """A node that exchanges heartbeats."""

    @property
    def heartbeats(self) -> Heartbeats:
        """The node's leader election state."""
        ...

    @property
    def durable(self) -> Promised:
        """The node's durable state."""
        ...


class RepeatDetector:
    """Fires once when an event occurs `TIMES` times within `SPAN` seconds."""

    def __init__(self) -> None:
        self._times = deque[float](maxlen=TIMES)
        self._has_fired = False

    def is_new(self, now: float) -> bool:
        """Record an occurrence, and return whether it reaches the threshold for the first time."""
        self._times.append(now)
        if self._has_fired or len(self._times) < TIMES or now - self._times[0] > SPAN:
            return False
        self._has_fired = True
        return True


def longer_timeout(seconds: float) -> float:
    """Suggest an election timeout, as a round number, that tolerates delays of this length."""
    if seconds > 1:
        return ceil(2 * seconds)
    return ceil(20 * seconds) / 10  # the same, in tenths of a second


def _or_longer_timeout(seconds: float) -> str:
    """Return a clause that suggests a timeout for such delays, or "" if they are too long."""
    window = longer_timeout(seconds)
    if window > MAX_ADVISED_TIMEOUT:
        return ""
    return f", or set window = {window:g} under [timing] in all cluster files and restart all nodes"


class EarlyWarnings:
    """Logs the early warnings of one node."""

    def __init__(self, node_id: str, election_timeout: float) -> None:
        """`election_timeout` is in seconds."""
        self._node_id = node_id
        self.election_timeout = election_timeout
        self._slow_saves = RepeatDetector()
        self._late_wakes = RepeatDetector()
        self._cpu_time = 0.0
        self.saved_slowly_at = -NEVER
        self.stalled_at = -NEVER
        """When a stall ended that counts toward the warning."""

        self._stall = (-NEVER, -NEVER)
        """When the longest recent delay of a tick began and ended, whatever its cause."""

    def stall_since(self, start: float) -> float:
        """Return how many seconds of a recent stall lie after this time."""
        began, ended = self._stall
        return ended - max(began, start) if ended > start else 0.0

    def saved_slowly(self, seconds: float, now: float) -> None:
        """Record a save that exceeded the election timeout, and warn if that is frequent."""
        self.saved_slowly_at = now
        if self._slow_saves.is_new(now):
            log.warning(
                "%s: its disk took %.1f s for a save, longer than the election timeout of %g s. "
                "This slows down writes and elections. Use a faster disk%s",
                self._node_id,
                seconds,
                self.election_timeout,
                _or_longer_timeout(seconds),
            )

    def woke(self, late: float, now: float) -> None:
        """Warn if timers often fire `late` (seconds) although this thread used little CPU time.

        Either the host is overloaded, or the application blocks the event loop. A single stall is
        logged at INFO level if it was long enough for another node to take over.
        """
        cpu_at_last_wake = self._cpu_time
        self._cpu_time = thread_time()
        if late < USUAL_DELAY:
            return
        cpu_used = self._cpu_time - cpu_at_last_wake
        is_minor = late < self.election_timeout / 2
        was_computing = cpu_used > late / 2
        if late > self.stall_since(now - self.election_timeout):
            self._stall = (now - late, now)
        if is_minor or was_computing:
            return
        self.stalled_at = now
        if self._late_wakes.is_new(now):  # stalls have just become frequent
            log.warning(
                "%s: this node stalled for %.1f s, and another node takes over after %g s. Unless "
                "its process was paused, find the cause. If your application blocks the event loop "
                "(with time.sleep, for example), move that code to a thread or use paxos.blocking. "
                "If the host is overloaded, give it more CPU%s",
                self._node_id,
                late,
                self.election_timeout,
                _or_longer_timeout(max(late, self.election_timeout)),
            )
        elif late >= self.election_timeout:
            log.info("%s: this node stalled for %.1f s", self._node_id, late)

    async def watch_space(self, disk: DiskThread) -> Never:
        """Warn whenever the disk becomes nearly full."""
        is_low = False
        while True:
            with suppress(RuntimeError):  # the thread limit is reached: retry later
                free, needed = await disk.run_blocking(lambda: space_of(disk.data_dir))
                if free < needed and not is_low:
                    log.warning(
                        "%s: its disk is nearly full: %d MB are free, and the node may need %d "
                        "MB. Free some space, or stop the node and move its data directory to a "
                        "larger disk",
                        self._node_id,
                        free >> 20,
                        needed >> 20,
                    )
                # With a margin, space that hovers around the limit causes only one warning.
                threshold = 1.2 * needed if is_low else needed
                is_low = free < threshold
            await asyncio.sleep(CHECK_INTERVAL)


class ElectionWarnings:
    """Warns if a node is connected to a quorum, but finds no leader or keeps losing it.

    A node that is not connected to a quorum gets a warning from its links instead.
    """

    def __init__(self, early: EarlyWarnings) -> None:
        self._early = early
        self._leader: ProposalID = NO_PROPOSAL
        self._leaderless_since = NEVER
        self._losses = deque[float](maxlen=TIMES)
        self._quiet_until = -NEVER

    def check(self, node: Follower, peers: Peers, round_trips: RoundTrips, now: float) -> None:
        """Call this after each tick."""
        heartbeats = node.heartbeats
        previous_leader = self._leader
        self._leader = heartbeats.follows(now)
        if self._leader != NO_PROPOSAL:
            self._leaderless_since = NEVER
            return
        own_id = heartbeats.node_id
        connected = [peer for peer, is_up in peers.connected.items() if is_up]
        reachable = [own_id, *connected]
        quorums = heartbeats.quorums
        may_elect = quorums.has_phase1(reachable) and quorums.has_phase2(reachable)
        if not may_elect or not quorums.is_member(own_id):
            self._leaderless_since = NEVER
            return
        if now < self._early.stalled_at + heartbeats.timeout:  # a stall has its own warning
            self._leaderless_since = NEVER
            return
        self._leaderless_since = min(self._leaderless_since, now)
        if previous_leader.node_id in reachable and not _is_replaced(previous_leader, node):
            self._losses.append(now)  # a leader was just lost, although it is connected
        if now < self._quiet_until:
            return
        # With a long election timeout, allow time for several elections.
        timeout = max(LEADERLESS_TIMEOUT, 5 * heartbeats.timeout)
        if now >= self._leaderless_since + timeout:
            symptom = f"it has had none for {now - self._leaderless_since:.0f} s"
        elif len(self._losses) == TIMES and now < self._losses[0] + LOSS_SPAN:
            symptom = f"it has lost {TIMES} within {LOSS_SPAN:.0f} s"
        else:
            return
        self._quiet_until = now + SPAN
        has_slow_disk = bool(heartbeats.disk_lag) and now < self._early.saved_slowly_at + SPAN
        cause = _why_elections_fail(
            heartbeats, round_trips.latest, now, has_slow_disk=has_slow_disk
        )
        log.warning("%s cannot keep a leader: %s, because %s", own_id, symptom, cause)


def _is_replaced(leader: ProposalID, node: Follower) -> bool:
    """Whether a higher ballot has ended this one, as in a transfer, and not its own silence."""
    return max(node.durable.promised, node.heartbeats.ballot) > leader


def _why_elections_fail(
    heartbeats: Heartbeats, round_trips: Mapping[str, float], now: float, *, has_slow_disk: bool
) -> str:
    """Return the most likely cause, and its remedy."""
    timeout = heartbeats.timeout
    how_to_apply = "under [timing] in all cluster files and restart all nodes"
    is_save_overdue = now >= heartbeats.persist_due
    if is_save_overdue or has_slow_disk:
        return "its disk is slow or hangs. Check the disk, or move the data directory to another"
    slowest_peer = max(round_trips, key=lambda peer: round_trips[peer], default=None)
    if slowest_peer is not None and round_trips[slowest_peer] > timeout / 2:
        seconds = round_trips[slowest_peer]
        return (
            f"the round trip to {slowest_peer} takes {seconds:.1f} s, and the election timeout is "
            f"{timeout:.1f} s. Move the nodes closer, or set window = {longer_timeout(seconds):g} "
            f"{how_to_apply}"
        )
    return (
        f"heartbeats or their replies are lost, or more than {timeout:.1f} s late. Look for packet "
        "loss, and for stalls or slow disks in the other nodes' logs, or set window = "
        f"{longer_timeout(timeout):g} {how_to_apply}"
    )


def space_of(data_dir: Path) -> tuple[int, int]:
    """Return the free and the required bytes on the disk of a data directory.

    Both are 0 if the OS cannot report them.
    """
    try:
        with delaying_forks():
            used = sum(file.stat().st_size for file in data_dir.iterdir())
        return shutil.disk_usage(data_dir).free, MIN_FREE_BYTES + used
    except OSError:  # a file may vanish meanwhile
        return 0, 0
