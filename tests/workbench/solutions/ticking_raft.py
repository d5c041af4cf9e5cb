"""Raft with randomized election timeouts, forwarded requests, and a no-op in each term."""

import random

from paxos.workbench import NO_OP, Process


class TickingRaft(Process):
    def start(self):
        self.disk.setdefault("term", 0)
        self.disk.setdefault("voted", None)
        self.disk.setdefault("log", [(0, None)])
        self.peers = [node for node in self.nodes if node != self.name]
        self.role, self.leader, self.commit = "follower", None, 0
        self.wait()

    def wait(self):
        self.ticks = random.randint(4, 8)

    def is_quorum(self, voters):
        return 2 * len(voters) > len(self.nodes)

    def tell(self, to, kind, **fields):
        self.send(to, {"type": kind, "term": self.disk.term, **fields})

    def on_message(self, sender, message):
        if message["term"] > self.disk.term:
            self.disk.term, self.disk.voted = message["term"], None
            self.role, self.leader = "follower", None
        getattr(self, "on_" + message.pop("type"))(sender, **message)

    def on_request(self, value):
        if self.role == "leader":
            self.on_forward(self.name, self.disk.term, value)
        elif self.leader:
            self.tell(self.leader, "forward", value=value)

    def on_forward(self, sender, term, value):
        if self.role == "leader" and all(value != known for _, known in self.disk.log):
            self.disk.log.append((self.disk.term, value))
            self.on_timeout()

    def on_timeout(self):
        if self.role == "leader":
            for peer in self.peers:
                self.replicate(peer)
            return
        self.ticks -= 1
        if self.ticks == 0:
            self.wait()
            self.disk.term, self.disk.voted = self.disk.term + 1, self.name
            self.role, self.leader, self.voters = "candidate", None, [self.name]
            for peer in self.peers:
                self.tell(peer, "request_vote", last=self.last())

    def last(self):
        return self.disk.log[-1][0], len(self.disk.log)

    def on_request_vote(self, sender, term, last):
        granted = (
            term == self.disk.term and self.disk.voted in (None, sender) and last >= self.last()
        )
        if granted:
            self.disk.voted = sender
            self.wait()
        self.tell(sender, "vote", granted=granted)

    def on_vote(self, sender, term, granted):
        if not granted or self.role != "candidate" or term != self.disk.term:
            return
        self.voters.append(sender)
        if self.is_quorum(set(self.voters)):
            self.role = "leader"
            self.next = dict.fromkeys(self.peers, len(self.disk.log))
            self.match = dict.fromkeys(self.peers, 0)
            self.disk.log.append((self.disk.term, NO_OP))
            self.on_timeout()

    def replicate(self, peer):
        log = self.disk.log
        first = min(self.next[peer], len(log))
        self.tell(
            peer,
            "append",
            first=first,
            before=log[first - 1][0],
            entries=log[first:],
            commit=self.commit,
        )

    def on_append(self, sender, term, first, before, entries, commit):
        log = self.disk.log
        if term < self.disk.term:
            self.tell(sender, "appended", ok=False, index=first - 1)
            return
        self.role, self.leader = "follower", sender
        self.wait()
        if first > len(log) or log[first - 1][0] != before:
            self.tell(sender, "appended", term=term, ok=False, index=first - 1)
            return
        for index, entry in enumerate(entries, first):
            if index == len(log) or log[index][0] != entry[0]:
                log[index:] = [entry]
        matched = first + len(entries) - 1
        self.apply(min(commit, matched))
        self.tell(sender, "appended", term=term, ok=True, index=matched)

    def on_appended(self, sender, term, ok, index):
        if self.role != "leader" or term != self.disk.term:
            return
        if not ok:
            if 0 < index < self.next[sender]:
                self.next[sender] = index
                self.replicate(sender)
            return
        self.match[sender] = max(self.match[sender], index)
        self.next[sender] = self.match[sender] + 1
        for candidate in range(self.commit + 1, len(self.disk.log)):
            holders = [peer for peer in self.peers if self.match[peer] >= candidate]
            if (
                self.is_quorum([self.name, *holders])
                and self.disk.log[candidate][0] == self.disk.term
            ):
                self.apply(candidate)

    def apply(self, index):
        while self.commit < index:
            self.commit += 1
            self.decide(self.disk.log[self.commit][1], self.commit - 1)
