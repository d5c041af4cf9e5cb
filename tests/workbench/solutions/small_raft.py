"""Raft with random election timeouts, whose followers ignore requests."""

import random

from paxos.workbench import NO_OP, Process


class Raft(Process):
    def start(self):
        self.disk.setdefault("term", 0)
        self.disk.setdefault("voted", None)
        self.log = self.disk.setdefault("log", [(0, NO_OP)])
        # A new leader appends no NO_OP, so it needs the saved index to announce earlier commits.
        self.disk.setdefault("committed", 0)
        self.role = "follower"
        self.reset_timer()

    def reset_timer(self):
        self.ticks = random.randint(10, 20)

    def post(self, to, kind, *fields):
        self.send(to, (kind, self.disk.term, *fields))

    def others(self):
        return [node for node in self.nodes if node != self.name]

    def on_request(self, value):
        if self.role == "leader":
            self.log.append((self.disk.term, value))
            self.on_timeout()

    def on_timeout(self):
        if self.role == "leader":
            for node in self.others():
                self.replicate(node)
            return
        self.ticks -= 1
        if self.ticks <= 0:
            self.reset_timer()
            self.disk.term += 1
            self.role, self.disk.voted, self.votes = "candidate", self.name, [self.name]
            for node in self.others():
                self.post(node, "elect", (self.log[-1][0], len(self.log)))

    def replicate(self, node):
        start = self.next[node]
        previous_term = self.log[start - 1][0]
        self.post(node, "append", start, previous_term, self.log[start:], self.disk.committed)

    def on_message(self, sender, message):
        kind, term, *fields = message
        if term > self.disk.term:
            self.role, self.disk.term, self.disk.voted = "follower", term, None
        if term == self.disk.term:
            getattr(self, f"on_{kind}")(sender, *fields)

    def on_elect(self, sender, last):
        if self.disk.voted in (None, sender) and last >= (self.log[-1][0], len(self.log)):
            self.disk.voted = sender
            self.reset_timer()
            self.post(sender, "vote")

    def on_vote(self, sender):
        if self.role == "candidate" and sender not in self.votes:
            self.votes.append(sender)
            if len(self.votes) > len(self.nodes) // 2:
                self.role = "leader"
                self.next = dict.fromkeys(self.others(), len(self.log))
                self.matched = dict.fromkeys(self.others(), 1)
                self.on_timeout()

    def on_append(self, sender, start, previous_term, entries, committed):
        self.role = "follower"
        self.reset_timer()
        if start > len(self.log) or self.log[start - 1][0] != previous_term:
            self.post(sender, "mismatch", min(start - 1, len(self.log)))
            return
        for index, entry in enumerate(entries, start):
            if index == len(self.log) or self.log[index][0] != entry[0]:
                self.log[index:] = [entry]
        self.commit(min(committed, start + len(entries)))
        self.post(sender, "appended", start + len(entries))

    def on_mismatch(self, sender, start):
        if self.role == "leader":
            self.next[sender] = start
            self.replicate(sender)

    def on_appended(self, sender, end):
        if self.role == "leader":
            self.next[sender] = self.matched[sender] = max(self.matched[sender], end)
            end = sorted(self.matched.values())[-(len(self.nodes) // 2)]
            if self.log[end - 1][0] == self.disk.term:
                self.commit(end)

    def commit(self, end):
        for slot in range(self.disk.committed, end):
            self.decide(self.log[slot][1], slot)
            self.disk.committed = slot + 1
