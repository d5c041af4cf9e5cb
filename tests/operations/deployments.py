"""The truth about several clusters of one name: which directory and which entry is whose.

It never relies on the cluster IDs that the nodes report, because those are under test.
"""

import re
from collections import defaultdict
from dataclasses import dataclass, field
from itertools import permutations

from paxos.log.entries import Commands

KEY = re.compile(rb"<[a-z0-9-]+/[0-9]+>")


@dataclass(eq=False)
class Deployment:
    """One cluster, from its first start on."""

    label: str
    origin: str
    initial_members: list
    ports: dict
    """The current members, each with the port at which the others expect it."""

    addresses: set = field(default_factory=set)
    """Each node ID and port that has been in the settings of one of its nodes."""

    log: dict = field(default_factory=dict)
    submitted: set = field(default_factory=set)
    acknowledged: set = field(default_factory=set)

    def __str__(self):
        return self.label

    @property
    def members(self):
        return list(self.ports)


class Logs:
    """Checks that the log of each directory is a prefix of the log of exactly one cluster."""

    def __init__(self):
        self.cluster_of = {}
        """The cluster of each directory. That of a joining node follows from its first write."""

        self._authors = {}
        self._unchecked = defaultdict(list)

    def new_key(self, cluster):
        """Return a key that only this cluster may ever hold."""
        key = f"<{cluster}/{len(self._authors)}>"
        self._authors[key.encode()] = cluster
        cluster.submitted.add(key)
        return key

    def record(self, node, slot, entry):
        commands = entry.commands if isinstance(entry, Commands) else ()
        for key in KEY.findall(b"".join(commands)):
            author = self._authors[key]
            cluster = self.cluster_of.setdefault(node, author)
            assert author is cluster, f"mixed: {node} of {cluster} took an entry of {author}"
        self._unchecked[node].append((slot, entry))
        if node in self.cluster_of:
            self._compare(node, self.cluster_of[node])

    def _compare(self, node, cluster):
        for slot, entry in self._unchecked.pop(node):
            chosen = cluster.log.setdefault(slot, entry)
            assert chosen == entry, f"mixed: {node} has another entry in slot {slot} of {cluster}"

    def check_admissions(self):
        """Check that no node has ever accepted a foreign peer, even if no harm came of it."""
        for (node, cluster), (peer, other) in permutations(self.cluster_of.items(), 2):
            if peer.incarnation in node.admitted:
                assert other is cluster, f"mixed: {node} of {cluster} admitted {peer} of {other}"

    def check_states(self):
        """Check what may have come with a snapshot: keys and members."""
        directories = {}
        for node, cluster in self.cluster_of.items():
            if node.server is not None:
                directories[node.server.identity.incarnation] = node, cluster
        for node, cluster in directories.values():
            foreign = node.server.machine.values.keys() - cluster.submitted
            assert not foreign, f"mixed: {node} of {cluster} has the keys {sorted(foreign)}"
            for member in node.server.node.log.configurations.newest.members:
                listed, other = directories.get(member.incarnation, (None, cluster))
                assert other is cluster, f"mixed: {node} of {cluster} lists {listed} of {other}"
