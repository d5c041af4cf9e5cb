"""Measures the round trip to each peer, and derives the election timeout from it. No I/O.

The timeout decides only when a leader is replaced. Neither safety nor read leases depend on it.
"""

from collections.abc import Collection
from typing import Final, NamedTuple

from paxos.heartbeat import NEVER, Heartbeats, Stance
from paxos.machine import SetLinkLag

ROUND_TRIPS_PER_TIMEOUT: Final = 3
"""The election timeout lasts at least this many round trips."""

MAX_TIMEOUT_FACTOR: Final = 10
"""The election timeout grows to at most this many times the configured `window`."""

HALF_LIFE: Final = 0.5
"""Seconds in which a slow round trip loses half its weight against later, faster ones."""


class RoundTrip(NamedTuple):
    """The measurements for one peer, in seconds."""

    latest: float
    peak: float
    """The highest recent round trip."""

    sent_at: float
    """When the newest message that the peer has answered was sent."""

    received_at: float


UNMEASURED: Final = RoundTrip(0.0, 0.0, -NEVER, -NEVER)


class RoundTrips:
    """The round trips from one node to its peers, as heartbeats and probes have measured them."""

    def __init__(self) -> None:
        self._peers: dict[str, RoundTrip] = {}

    @property
    def latest(self) -> dict[str, float]:
        """The latest round trip to each connected member, in seconds."""
        return {node_id: measured.latest for node_id, measured in self._peers.items()}

    def have_answered(self, peers: Collection[str], sent_at: float) -> bool:
        """Whether each of these peers has answered a message from that time or later."""
        return all(peer in self._peers and self._peers[peer].sent_at >= sent_at for peer in peers)

    def observe(
        self, heartbeats: Heartbeats, peer: str, sent_at: float, now: float
    ) -> SetLinkLag | None:
        """Record a peer's reply. Return an input for the node if its timeout must change."""
        if peer == heartbeats.node_id or not heartbeats.quorums.is_member(peer):
            return None
        if not sent_at <= now:  # it answers an earlier run of this node, with another clock
            return None
        configured = heartbeats.timing.window
        longest = MAX_TIMEOUT_FACTOR * configured
        self._record(peer, sent_at, now, max_peak=longest / ROUND_TRIPS_PER_TIMEOUT)
        own_peak = self._peers[peer].peak
        if not heartbeats.link_lag and ROUND_TRIPS_PER_TIMEOUT * own_peak <= configured:
            return None  # the usual case, on a fast network
        return self._change(heartbeats)

    def forget(self, heartbeats: Heartbeats, peer: str) -> SetLinkLag | None:
        """Drop the measurements of a peer that has disconnected. The result is as for `observe`."""
        self._peers.pop(peer, None)
        return self._change(heartbeats)

    def _change(self, heartbeats: Heartbeats) -> SetLinkLag | None:
        peaks = [self._peers.get(it, UNMEASURED).peak for it in self._needed_peers(heartbeats)]
        timeout = ROUND_TRIPS_PER_TIMEOUT * max(peaks, default=0.0)
        lag = max(0.0, timeout - heartbeats.timing.window)
        return None if lag == heartbeats.link_lag else SetLinkLag(lag)

    def _record(self, peer: str, sent_at: float, now: float, *, max_peak: float) -> None:
        earlier = self._peers.get(peer, UNMEASURED)
        latest = now - sent_at
        faded = earlier.peak * 0.5 ** ((now - earlier.received_at) / HALF_LIFE)
        peak = min(max(latest, faded), max_peak)
        self._peers[peer] = RoundTrip(latest, peak, max(sent_at, earlier.sent_at), now)

    def _needed_peers(self, heartbeats: Heartbeats) -> Collection[str]:
        """Return the peers that this node waits for: its leader, or the fastest quorum.

        So a distant or paused minority does not slow down a failover.
        """
        if heartbeats.stance is Stance.FOLLOWING and heartbeats.followed.until < NEVER:
            return [heartbeats.followed.ballot.node_id]
        quorums = heartbeats.quorums
        newest_first = sorted(self._peers, key=lambda peer: -self._peers[peer].sent_at)
        # Prefer followers: a peer with a hung disk acknowledges probes, but not heartbeats.
        followers = _needed_followers(heartbeats)
        followers_first = sorted(newest_first, key=lambda peer: peer not in followers)
        needed = [heartbeats.node_id]
        for peer in followers_first:
            if quorums.has_phase2(needed) and (heartbeats.leads or quorums.has_phase1(needed)):
                break
            needed.append(peer)
        return needed


def _needed_followers(heartbeats: Heartbeats) -> Collection[str]:
    """Return the members whose replies form this node's quorum, or none unless it leads."""
    if not heartbeats.leads:
        return []
    return [member for member, expiry in heartbeats.answers if expiry >= heartbeats.waits_until]
