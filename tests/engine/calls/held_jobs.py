"""Services whose jobs of queries run only when the test says so."""

from engine.service_cluster import Cluster, _Host
from paxos._engine.calls.long_poll import when_changed
from paxos._engine.cluster.identity import new_origin
from paxos._engine.events import Abandon, CodeJob, JobDone
from paxos._engine.log_service import controls_of
from paxos._wire.rpc import Ask, Submit
from paxos.service import perform
from paxos.state_machine._calls.sessions import ClientRequest, encode_request


class HeldCluster(Cluster):
    """A leads. Calls go to B, a follower, unless they are commands."""

    def __init__(self, make, **options):
        origin = new_origin("of A", 1.8e9)
        super().__init__("ABC", make, origin=origin, value_bytes=10_000, **options)
        self.holds = False
        self.held = []
        self.abandoned = []
        self.must_stop = bool
        self.elect().run(1)

    def give(self, name, event):
        self.inputs.append((name, event))
        while self.inputs:
            name, event = self.inputs.popleft()
            self[name].receive(event, self.now)
            perform(self[name], _HoldingHost(self, name))

    @property
    def queries(self):
        return controls_of(self["B"]).requests.class_queries

    def write(self, call):
        """Run a command, and wait until all nodes have applied it."""
        request = encode_request(ClientRequest(None, self._calls, 0, call.payload))
        number = self.send("A", Submit(0, request))
        self.run(0.6)
        return call.decode(self.replies[number].outcome.value())

    def ask(self, call, *, stale=False):
        number = self.send("B", Ask(0, call.payload, stale=stale))
        self.run(0.01)
        return number

    def watch(self, call, known):
        """Start a poll. `known` is an encoded result, or None."""
        number = self.send("B", when_changed(call.payload, known))
        self.run(0.01)
        return number

    def answer(self, number):
        return self.replies[number].outcome.value()

    def release(self):
        """End the job that B has started."""
        job = self.held.pop()
        job.perform(self.must_stop)
        self.give("B", JobDone(job))
        self.run(0.01)


class _HoldingHost(_Host):
    def work(self, job):
        cluster = self.cluster
        if isinstance(job, Abandon):
            cluster.held.remove(job.job)
            cluster.abandoned.append(job.job)
        elif not isinstance(job, CodeJob):
            super().work(job)
        elif job.is_query and cluster.holds:
            cluster.held.append(job)
        else:
            job.perform(cluster.must_stop if job.is_query else bool)
            cluster.inputs.append((self.name, JobDone(job)))

    def answer(self, client, reply):
        assert reply.number not in self.cluster.replies
        self.cluster.replies[reply.number] = reply
