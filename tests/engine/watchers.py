"""Watchers of a typed machine on the real `LongPolls`. Polls never time out."""

from contextlib import suppress

from paxos._engine.calls.long_poll import LongPolls, Query, when_changed
from paxos._engine.events import Outputs
from paxos._wire.rpc import Answered
from paxos.state_machine._calls.sessions import Outcome, Verdict

ELECTION_TIMEOUT = 1e9


class Watchers:
    def __init__(self, machine, calls):
        self.machine = machine
        self.calls = calls
        self.known = {}
        self.reruns = []
        self.now = 0.0
        self._slot = 0
        self._out = Outputs()
        self._polls = LongPolls(self._ask, self._out, lambda: self.machine)
        self.renew()

    def renew(self):
        """End all polls, and start new ones. Return the queries that this runs."""
        self.reruns = []
        self._polls.withdraw()
        for number in range(len(self.calls)):
            self._begin(number)
        self._receive()
        return self.reruns

    def _ask(self, query):
        self.reruns.append(self.calls[query.number])
        answer = self.machine.query(query.payload)
        return Answered(query.number, Outcome(None, 0, Verdict.ANSWERED, answer))

    def _begin(self, number):
        call = self.calls[number]
        poll = when_changed(call.payload, self.known.get(call))
        self._polls.begin(Query(number, number, poll.query, poll), poll, self._slot)

    def _receive(self):
        while self._out.replies:
            number, reply = self._out.replies.pop()
            self.known[self.calls[number]] = reply.outcome.answer
            self._begin(number)

    def apply(self, *commands, renews=False):
        """Apply an entry, and return the queries that it reruns."""
        for call in commands:
            with suppress(Exception):
                self.machine.apply(call.payload)
        self._slot += 1
        self.reruns = []
        if renews:
            self.renew()
        self.now += 0.5  # longer than any throttle
        while True:
            self._polls.poll(self._slot, ELECTION_TIMEOUT, self.now)
            self._receive()
            if self._polls.due > self.now:
                return self.reruns

    def missed(self):
        """Rerun every query, and return those whose watcher has another result."""
        return [it for it in self.calls if self.machine.query(it.payload) != self.known[it]]

    def install_snapshot(self, *commands):
        """Replace the machine by one that has also applied these commands."""
        old = self.machine
        self.machine = type(old)()
        self.machine.active_version = old.active_version
        self.machine.restore([*old.snapshot()])
        return self.apply(*commands)
