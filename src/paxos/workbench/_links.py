"""Keeps a schedule to the network faults of its stage."""

from itertools import islice

from paxos.workbench._cluster import MessageID, ProcessCluster
from paxos.workbench._plan import Stage


class Links:
    """Knows in which order the messages of a cluster were sent and delivered."""

    def __init__(self, cluster: ProcessCluster, stage: Stage) -> None:
        self._cluster = cluster
        self._stage = stage
        self._positions: dict[MessageID, int] = {}
        self._newest_on_link: dict[tuple[str, str], int] = {}

    def take_new(self) -> list[MessageID]:
        """Return the messages that were sent since the last call."""
        sent = self._cluster.sent
        if len(sent) == len(self._positions):
            return []
        new = list(islice(reversed(sent), len(sent) - len(self._positions)))
        new.reverse()
        for id in new:
            self._positions[id] = len(self._positions)
        return new

    def deliver(self, id: MessageID) -> bool:
        """Deliver a message, or return False if that takes a fault of a later stage."""
        link = id.sender, id.recipient
        is_overtaken = self._positions[id] < self._newest_on_link.get(link, 0)
        is_duplicate = id not in self._cluster.in_flight
        if is_overtaken and self._stage < Stage.DELAY:
            return False
        if is_duplicate and self._stage < Stage.DUPLICATES:
            return False
        self._newest_on_link[link] = self._positions[id]
        self._cluster.do("duplicate" if is_duplicate else "deliver", id.recipient, id)
        return True
