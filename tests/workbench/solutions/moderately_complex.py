"""Multi-Paxos after "Paxos Made Moderately Complex", with all roles on each node."""

import random
from dataclasses import dataclass, field

from paxos.workbench import Process


@dataclass
class Scout:
    voters: list = field(default_factory=list)
    pvalues: list = field(default_factory=list)


class ModeratelyComplex(Process):
    def start(self):
        self.disk.setdefault("round", 0)
        self.disk.setdefault("promised", (0, ""))
        self.disk.setdefault("accepted", {})
        self.requests, self.decisions = {}, {}
        self.ballot, self.active, self.scout = None, False, None
        self.proposals, self.commanders = {}, {}
        self.patience = random.randint(2, 5)

    def on_message(self, sender, message):
        getattr(self, "on_" + message[0])(sender, *message[1:])

    def is_quorum(self, voters):
        return 2 * len(voters) > len(self.nodes)

    # The replica

    def on_request(self, value):
        if value in self.decisions.values() or value in self.requests.values():
            return
        slot = 0
        while slot in self.decisions or slot in self.requests:
            slot += 1
        self.requests[slot] = value
        self.broadcast(("propose", slot, value))

    def on_decision(self, sender, slot, value):
        self.decisions[slot] = value
        self.decide(value, slot)
        if slot in self.requests:
            self.on_request(self.requests.pop(slot))

    # The leader

    def on_timeout(self):
        for slot, value in self.requests.items():
            self.broadcast(("propose", slot, value))
        if self.active:
            self.broadcast(("ping", self.ballot))
            for slot in self.commanders:
                self.broadcast(("p2a", self.ballot, slot, self.proposals[slot]))
            return
        self.patience -= 1
        if self.patience <= 0:
            self.patience = random.randint(2, 5)
            self.disk.round = max(self.disk.round, self.disk.promised[0]) + 1
            self.ballot, self.scout = (self.disk.round, self.name), Scout()
            self.broadcast(("p1a", self.ballot))

    def on_ping(self, sender, ballot):
        if ballot < self.disk.promised:
            self.send(sender, ("preempted", self.disk.promised))
            return
        self.patience = random.randint(2, 5)
        first = min(set(range(len(self.decisions) + 1)) - set(self.decisions))
        self.send(sender, ("pong", first))

    def on_pong(self, sender, slot):
        if slot in self.decisions:
            self.send(sender, ("decision", slot, self.decisions[slot]))

    def on_propose(self, sender, slot, value):
        if slot not in self.proposals:
            self.proposals[slot] = value
            if self.active:
                self.command(slot)

    def on_p1b(self, sender, ballot, accepted):
        if self.scout is None or ballot != self.ballot:
            return
        self.scout.voters.append(sender)
        self.scout.pvalues += accepted.values()
        if self.is_quorum(set(self.scout.voters)):
            inherited = {slot: value for _, slot, value in sorted(self.scout.pvalues)}
            self.proposals.update(inherited)
            self.active, self.scout = True, None
            for slot in self.proposals:
                self.command(slot)

    def command(self, slot):
        self.commanders[slot] = set()
        self.broadcast(("p2a", self.ballot, slot, self.proposals[slot]))

    def on_p2b(self, sender, ballot, slot):
        if slot not in self.commanders or ballot != self.ballot:
            return
        self.commanders[slot].add(sender)
        if self.is_quorum(self.commanders[slot]):
            del self.commanders[slot]
            self.on_decision(self.name, slot, self.proposals[slot])
            self.broadcast(("decision", slot, self.proposals[slot]))

    def on_preempted(self, sender, ballot):
        if self.ballot is not None and ballot > self.ballot:
            self.disk.round = max(self.disk.round, ballot[0])
            self.active, self.scout, self.commanders = False, None, {}

    # The acceptor

    def on_p1a(self, sender, ballot):
        if ballot < self.disk.promised:
            self.send(sender, ("preempted", self.disk.promised))
            return
        self.disk.promised = ballot
        self.send(sender, ("p1b", ballot, self.disk.accepted))

    def on_p2a(self, sender, ballot, slot, value):
        if ballot >= self.disk.promised:
            self.disk.promised = max(self.disk.promised, ballot)
            self.disk.accepted[slot] = (ballot, slot, value)
            self.send(sender, ("p2b", ballot, slot))
        else:
            self.send(sender, ("preempted", self.disk.promised))
