"""A small state machine, and a log of one node that runs it without I/O."""

from pathlib import Path
from typing import ClassVar

from msgspec.msgpack import encode

from durable.stores import SECRET
from paxos import Identity, Tick, Timing
from paxos._engine.events import Called, CodeJob, JobDone
from paxos._engine.log_service import LogService
from paxos._wire.rpc import Submit
from paxos.durable import Owner
from paxos.log import Configuration, Configurations, Limits, LogMachine, LogNode, Member
from paxos.proof.sim.simulated_disk import SimulatedDisk
from paxos.state_machine import CommandError, TypedStateMachine, command, query
from paxos.state_machine._calls.sessions import ClientRequest, Origin, encode_request
from paxos.state_machine._classes.mode import Mode, mode_of
from paxos.state_machine._once.recorded import recorded_of
from paxos.state_machine._replica.replica import Replica
from paxos.state_machine._tree.changes import SET
from paxos.store import create_log_store, open_log_store
from paxos.store._archive import Archive
from paxos.store._task_results import TaskRefusedError

DIRECTORY = Path("/node")
ALONE = Configurations.fixed(Configuration.of([Member("A", "of A")]))


class Ledger(TypedStateMachine):
    counts: dict[str, int]

    @command
    def add(self, name: str) -> int:
        if not name:
            raise CommandError("a name is needed")
        self.counts[name] = self.counts.get(name, 0) + 1
        return self.counts[name]

    @query
    def count(self, name: str) -> int:
        return self.counts.get(name, 0)


class ClassicLedger(Ledger):
    """Runs on every node. Its log has only calls, and not even an entry about its mode."""

    machine_name = "Ledger"

    def apply(self, command: bytes) -> bytes:
        return super().apply(command)


class StillLedger(ClassicLedger):
    """Nothing may be applied to it while its chunks are taken."""

    snapshot_is_stable: ClassVar[bool] = False


def corrupt(ledger, counts):
    """Replace the counts on one node, without the log."""
    recorded_of(ledger).tree.apply(encode([[SET, [encode("counts")], encode(counts)]]))


def origin_for(make):
    """Return an origin if the machine needs a first entry. Otherwise, calls begin at slot 0."""
    return None if mode_of(make()) is Mode.ALWAYS_CLASSIC else Origin(cluster_id=7, position=0)


class Node:
    """A log of one node. Its disk does jobs when it is told to."""

    def __init__(self, make=Ledger, every=1000, **options):
        disk, owner = SimulatedDisk(), Owner("shop", "A", "of A")
        create_log_store(
            DIRECTORY, owner, ALONE, window=64, secret=SECRET, segment_bytes=1 << 18, disk=disk
        )
        self.archive = Archive(open_log_store(DIRECTORY, disk=disk))
        self.now = 0.0
        options.setdefault("origin", origin_for(make))
        node = LogNode.recover(
            Identity("shop", "A", "of A"),
            self.archive.store.state,
            limits=Limits(),
            timing=Timing(),
            now=0.0,
        )
        self.service = LogService(
            LogMachine(node, 0.0),
            Replica(make, configurations=ALONE, window=64),
            self.archive.store,
            value_bytes=1000,
            snapshot_entries=every,
            nonce=0.5,
            **options,
        )
        self.jobs, self.replies, self.number, self.notes = [], {}, 0, ""
        while not self.service.leads:
            self.wait()

    def wait(self):
        """Let time pass up to the next deadline."""
        self.now = max(self.now, self.service.deadline)
        self.give(Tick())

    def give(self, *inputs):
        """Give it inputs, and do what follows, but for the jobs of its disk."""
        for each in inputs:
            self.service.receive(each, self.now)
        while any(ready := self.service.ready()):
            self.carry_out(ready)

    def carry_out(self, ready):
        """Do what it wants, but for the jobs of its disk."""
        self.jobs += [job for job in ready.jobs if not isinstance(job, CodeJob)]
        self.notes += "".join(note.text for note in ready.notes)
        self.replies |= {reply.number: reply for _, reply in ready.replies}
        if ready.persist is not None:
            self.archive.perform(ready.persist)
            self.service.persisted(self.now)
        for envelope in ready.send + ready.send_after_persist:
            self.service.receive(envelope, self.now)
        for job in ready.jobs:
            if isinstance(job, CodeJob):
                job.perform(lambda: False)
                self.service.receive(JobDone(job), self.now)

    def do_jobs(self, until=lambda: False):
        """Let the disk do its jobs."""
        while self.jobs and not until():
            job = self.jobs.pop(0)
            try:
                done = JobDone(job, self.archive.perform(job))
            except TaskRefusedError as error:
                done = JobDone(job, error=error)
            self.give(done)

    def call(self, call):
        """Ask for something; return the answer, if it came at once."""
        self.number += 1
        self.give(Called("a client", replace_number(call, self.number)))
        return self.replies.get(self.number)

    def add(self, name="tea"):
        payload = Ledger.add.call(name).payload
        return self.call(Submit(0, encode_request(ClientRequest(None, self.number, 0, payload))))


def replace_number(call, number):
    return type(call)(number, *[getattr(call, name) for name in call.__struct_fields__[1:]])
