"""Elections end even if a round trip takes much longer than the backoff."""

from collections import deque
from itertools import combinations
from random import Random

import pytest

from engine.service_cluster import Cluster, add
from paxos import Tick, Timing

STABLE_ROUND_TRIPS = 8
"""An election has ended once no new leader appears for this many round trips."""


class DistantCluster(Cluster):
    """A cluster whose slow links come up at different times, so that elections overlap."""

    def __init__(self, names, round_trip, seed):
        super().__init__(names, timing=Timing(seed=seed))
        rng = Random(seed)
        self.round_trip = round_trip
        self.in_transit = deque()
        self.connects_at = {
            frozenset(pair): Timing().window + rng.uniform(0, 3 * round_trip)
            for pair in combinations(names, 2)
        }

    def transmit(self, sender, recipient, event):
        if sender == recipient:
            super().transmit(sender, recipient, event)
        elif self.now >= self.connects_at[frozenset((sender, recipient))]:
            self.in_transit.append((self.now + self.round_trip / 2, recipient, event))

    def step(self):
        """Deliver the next message or tick, and return the name of its recipient."""
        name = min(self.services, key=lambda name: self[name].deadline)
        due, event = self[name].deadline, Tick()
        if self.in_transit and self.in_transit[0][0] <= due:
            due, name, event = self.in_transit.popleft()
        self.now = max(self.now, due)
        self.give(name, event)
        return name

    def run_election(self, limit):
        """Run until the election ends, or `limit` ballots have won. Each leader gets a write."""
        ballots = []
        stable_at = Timing().window + STABLE_ROUND_TRIPS * self.round_trip
        while self.now < stable_at and len(ballots) < limit:
            name = self.step()
            ballot = self[name].node.heartbeats.ballot
            if self[name].leads and ballot not in ballots:
                ballots.append(ballot)
                stable_at = self.now + STABLE_ROUND_TRIPS * self.round_trip
                self.send(name, add(len(ballots)))
        return ballots


@pytest.mark.long
@pytest.mark.parametrize("round_trip", [0.1, 0.4, 1.0])
@pytest.mark.parametrize("names", ["ABC", "ABCDE"])
def test_leaders_do_not_keep_deposing_each_other(names, round_trip):
    for seed in range(25):
        ballots = DistantCluster(names, round_trip, seed).run_election(limit=10)
        assert 1 <= len(ballots) <= len(names), f"seed {seed}: {ballots}"
