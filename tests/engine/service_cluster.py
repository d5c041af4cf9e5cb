"""Several `LogService`s, with a clock and a network that the test controls."""

from collections import deque
from pathlib import Path

from durable.stores import SECRET
from paxos import Envelope, Identity, Tick, Timing
from paxos._engine.events import (
    Abandon,
    Called,
    CodeJob,
    JobDone,
    PartReceived,
    PeerConnected,
    PeerLost,
    Restore,
)
from paxos._engine.log_service import LogService
from paxos._wire.rpc import Ask, Submit
from paxos.durable import Owner
from paxos.log import Configuration, Configurations, Limits, LogMachine, LogNode, Member
from paxos.log.messages import Decisions
from paxos.proof.sim.simulated_disk import SimulatedDisk
from paxos.service import World, perform
from paxos.state_machine._calls.sessions import ClientRequest, encode_request
from paxos.state_machine._replica.replica import Replica
from paxos.store import create_log_store, open_log_store
from paxos.store._archive import Archive
from support.ledger import Ledger, origin_for, replace_number

TIMING = Timing(interval=0.5, window=2.0)
SLOTS = 4
"""The pipeline window. It is small, so that a membership change soon takes effect."""

SEGMENT_BYTES = 1 << 15

COUNT = Ask(0, Ledger.count.call("tea").payload, stale=False)


def members(names):
    """Return the members as a call names them: ID, incarnation and address."""
    return tuple((name, f"of {name}", "") for name in names)


def configurations_of(names):
    return Configurations.fixed(Configuration.of(Member(name, f"of {name}") for name in names))


def new_archive(name, configurations, root=None, segment_bytes=SEGMENT_BYTES):
    """Return an empty store in the directory `root`, or else on a simulated disk."""
    disk = None if root else SimulatedDisk()
    path = Path(root or "/") / name
    owner = Owner("shop", name, f"of {name}")
    create_log_store(
        path,
        owner,
        configurations,
        window=SLOTS,
        secret=SECRET,
        segment_bytes=segment_bytes,
        manifest_bytes=1 << 12,
        disk=disk,
    )
    return Archive(open_log_store(path, disk=disk), kept=0)


def add(sequence=0, name="tea"):
    """Return the call that adds a name to the ledger."""
    payload = Ledger.add.call(name).payload
    return Submit(0, encode_request(ClientRequest(None, sequence, 0, payload)))


class Cluster:
    """Connected nodes that have not elected a leader yet. Messages and disks take no time."""

    def __init__(
        self,
        names="ABC",
        make=Ledger,
        *,
        root=None,
        batch=512,
        queue=8192,
        timing=TIMING,
        segment_bytes=SEGMENT_BYTES,
        **options,
    ):
        self.now = 0.0
        self.services = {}
        self.archives = {}
        self.silent = set()
        """The nodes whose messages are lost, in both directions."""

        self.lost = ()
        """The classes of the messages that are lost between any two nodes."""

        self.holds_code = False
        self.held_jobs = []
        self.abandoned = []
        self.sent = []
        self.replies = {}
        self.inputs = deque()
        self._calls = 0
        configurations = configurations_of(names)
        options = {"value_bytes": 100, "snapshot_entries": 1000, "nonce": 0.5, **options}
        options.setdefault("origin", origin_for(make))
        for name in names:
            self.archives[name] = new_archive(name, configurations, root, segment_bytes)
            store = self.archives[name].store
            identity = Identity("shop", name, f"of {name}")
            limits = Limits(window=SLOTS, batch=batch, queue=queue)
            node = LogNode.recover(identity, store.state, limits=limits, timing=timing, now=0.0)
            replica = Replica(make, configurations=configurations, window=SLOTS)
            self.services[name] = LogService(LogMachine(node, 0.0), replica, store, **options)
        for name, service in self.services.items():
            for peer in names.replace(name, ""):
                service.receive(PeerConnected(peer, service.replica.machine.version), 0.0)

    def __getitem__(self, name):
        return self.services[name]

    def elect(self, name="A"):
        """Let only this node's election timer expire."""
        self.now = self[name].node.deadline
        self.give(name, Tick())
        assert self[name].leads
        return self

    def disconnect(self, name):
        """Close all connections of this node."""
        self.silent.add(name)
        for peer in self.services:
            if peer != name:
                self.give(peer, PeerLost(name))
                self.give(name, PeerLost(peer))

    def run(self, seconds):
        """Let time pass, and tick each node at its deadlines."""
        end = self.now + seconds
        while True:
            name = min(self.services, key=lambda name: self[name].deadline)
            if self[name].deadline > end:
                break
            self.now = max(self.now, self[name].deadline)
            self.give(name, Tick())
        self.now = end

    def send(self, name, call):
        """Send a call to a node. Return its number, which is the key in `replies`."""
        self._calls += 1
        self.give(name, Called(f"client {self._calls}", replace_number(call, self._calls)))
        return self._calls

    def call(self, name, call):
        """Send a call to a node. Return its immediate reply, or None."""
        return self.replies.get(self.send(name, call))

    def on_code_job(self, name, job):
        """Run the user's code at once, unless `holds_code` is set."""
        if isinstance(job, Abandon):
            self.abandoned.append(job.job)
        elif self.holds_code:
            self.held_jobs.append((name, job))
        else:
            job.perform(lambda: False)
            self.inputs.append((name, JobDone(job)))

    def run_held_job(self):
        """Run the oldest job that was held."""
        name, job = self.held_jobs.pop(0)
        job.perform(lambda: False)
        self.give(name, JobDone(job))

    def transmit(self, sender, recipient, event):
        """Carry a message to its recipient."""
        self.inputs.append((recipient, event))

    def give(self, name, event):
        """Give a node an input, and perform everything that follows from it."""
        self.inputs.append((name, event))
        while self.inputs:
            name, event = self.inputs.popleft()
            self[name].receive(event, self.now)
            perform(self[name], _Host(self, name))


class _Host(World):
    """The clock, network and disk of one node."""

    def __init__(self, cluster, name):
        self.cluster = cluster
        self.name = name
        self.archive = cluster.archives[name]

    def now(self):
        return self.cluster.now

    def send(self, envelopes):
        for envelope in envelopes:
            if not isinstance(envelope.message, self.cluster.lost):
                self._transmit(envelope.recipient, envelope)

    def catch_up(self, recipient, part):
        if isinstance(part, Decisions):
            identity = self.cluster[self.name].node.log.identity
            self._transmit(recipient, Envelope(identity, recipient, part))
        else:
            self._transmit(recipient, PartReceived(self.name, part))

    def save(self, save):
        self.archive.perform(save.state)
        return True

    def work(self, job):
        if isinstance(job, CodeJob | Abandon):
            self.cluster.on_code_job(self.name, job)
            return
        result = job.perform() if isinstance(job, Restore) else self.archive.perform(job)
        self.cluster.inputs.append((self.name, JobDone(job, result)))

    def answer(self, client, reply):
        assert client == f"client {reply.number}"
        assert reply.number not in self.cluster.replies
        self.cluster.replies[reply.number] = reply

    def _transmit(self, recipient, event):
        self.cluster.sent.append(event)
        if not self.cluster.silent & {self.name, recipient}:
            self.cluster.transmit(self.name, recipient, event)
