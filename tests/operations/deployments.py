"""The truth about several clusters of one name: which directory and which entry is whose.

It never relies on the cluster IDs that the nodes report, because those are under test.
"""

from dataclasses import dataclass, field

from paxos.log.entries import Commands


@dataclass(eq=False)
class Deployment:
    """One cluster, from its first start on."""

    label: str
    founders: list
    ports: dict
    """The current members, each with the port at which the others expect it."""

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
        """The cluster of each directory. That of a joining node follows from its first command."""

        self._authors = {}

    def record(self, node, slot, entry):
        cluster = self.cluster_of.get(node)
        if isinstance(entry, Commands):  # each contains a random ID, so no two clusters share one
            author = self._authors.setdefault(entry, cluster)
            assert author is not None, f"mixed: {node} chose an entry before it joined a cluster"
            cluster = self.cluster_of.setdefault(node, author)
            assert author is cluster, f"mixed: {node} of {cluster} took an entry of {author}"
        if cluster is not None:
            chosen = cluster.log.setdefault(slot, entry)
            assert chosen == entry, f"mixed: {node} has another entry in slot {slot} of {cluster}"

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
