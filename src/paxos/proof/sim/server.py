"""One node of a simulated cluster: its process, and the world around it.

`perform`, the services and the stores are those that users run, so a crash leaves what it would
leave in reality.
"""

from __future__ import annotations

import errno
import math
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from random import Random
from typing import Any, NamedTuple, Protocol

from paxos.durable.errors import StorageError
from paxos.engine.events import JobDone, Restore
from paxos.errors import FaultError
from paxos.machine import Tick
from paxos.messages import Envelope, Identity
from paxos.proof.rules.breakage import Perform
from paxos.proof.scenario import happenings
from paxos.proof.scenario.cluster import ClusterModel
from paxos.proof.scenario.commands import Ending, Instruction
from paxos.proof.scenario.happenings import AnyEnvelope, AnyState, TraceEvent
from paxos.proof.sim.clock import Clock
from paxos.proof.sim.disk_state import (
    SECTOR_BYTES,
    TORN,
    DiskState,
    Drawn,
    Mixture,
    Survivor,
    new,
    old,
)
from paxos.proof.sim.log.cluster import LogCluster
from paxos.proof.sim.process import Finished, Memory, Process, Serving, State, Work
from paxos.proof.sim.simulated_disk import SimulatedDisk, nth_call_fails
from paxos.service import Save, World
from paxos.store.jobs import CloseStore


class Nodes(Protocol):
    """The classes and disks of a stage's nodes, and all messages that ever left.

    Each message may arrive any number of times, or never.
    """

    cluster: ClusterModel | LogCluster
    nothing: State
    """The state of a new node."""

    carries_own: bool = False
    """Whether a node's messages to itself travel like all others. If not, it hears them at once."""

    def fresh_disk(self, identity: Identity) -> DiskState:
        """Return the disk of a new node."""
        ...

    def open(self, identity: Identity, disk: SimulatedDisk) -> Memory:
        """Open a store. Raises `FaultError` if it is damaged, or if the disk fails."""
        ...

    def at_rest(self, machine: Serving) -> Serving:
        """Return a machine that has nothing left to do, or one that equals it."""
        return machine

    def leave(self, server: Server, envelope: AnyEnvelope) -> None:
        """Take a message that leaves."""
        ...

    def find(self, delivery: Any) -> AnyEnvelope:
        """Return the message that a command names. Raises `MisuseError` if it was never sent."""
        ...

    def delivery_of(self, envelope: AnyEnvelope) -> Instruction | None:
        """Return the command that delivers a message. None if it is too old."""
        ...

    def inputs(self, server: Server, process: Process, envelope: AnyEnvelope) -> Iterable[object]:
        """Let a message arrive. Return what its node gets to hear."""
        server.watch(happenings.Arrived(envelope))
        return (envelope,)

    def reports(self, server: Server) -> Iterable[AnyEnvelope]:
        """Return what a node tells others about its disk after a save."""
        return ()


@dataclass(eq=False)
class Surroundings:
    """The parts that all nodes of a stage share."""

    nodes: Nodes
    perform: Perform
    watch: Callable[[TraceEvent], object]
    now: float = 0.0
    """The world's time (seconds)."""

    effects: int = 0
    """The number of inputs, calls of worlds, ended works of disks, crashes and restarts."""

    alarm: float = math.inf
    """At this number of effects, `ring` is called with the node whose effect it is."""

    ring: Callable[[str], object] = lambda node_id: None


class Backup(NamedTuple):
    """A copy of a node's folder, taken when the node started from it."""

    identity: Identity
    disk: DiskState
    memory: Memory
    state: State

    def __deepcopy__(self, _: object) -> Backup:
        return self


class _EndedError(Exception):
    """The process has ended in the middle of its effects."""


class Server(World[State]):
    """One node: the parts that survive its process, the process while it is up, and its world."""

    def __init__(self, identity: Identity, around: Surroundings) -> None:
        """Create a node that has never run. It is down."""
        self.identity = identity
        self.clock = Clock()
        self.disk = SimulatedDisk(around.nodes.fresh_disk(identity))
        self.memory: Memory
        """Its store, once it has been opened."""

        self.process: Process | None = None
        """None while it is down."""

        self.acknowledged: AnyState = around.nodes.nothing
        """The acknowledged state on its stable storage."""

        self.cut_off: tuple[Work, ...] = ()
        """Failed or interrupted work of the disk, which may be there in part."""

        self.before_start: tuple[State, tuple[Work, ...]] = self.acknowledged, ()
        """`acknowledged` and `cut_off` before the last start: what it had to find."""

        self.backups: list[Backup] = []
        """Its disk as it was at each of its starts."""

        self.copy = 0
        """The number of the copy of its folder from which it runs, or 0 for its own folder."""

        self._copies = 0
        self._own_folder: tuple[Identity, DiskState, AnyState, tuple[Work, ...]]
        """Its own folder, while it runs from a copy."""

        self.hangs = False
        """Whether its disk finishes work only on command."""

        self.why_down = "it was never started"
        self.watch = around.watch
        self._around = around
        self._settled: tuple[DiskState | None, bool] = None, True
        """A state of its disk, and whether a power cut would change nothing in it."""

        self._performing: Process | None = None
        """The process whose effects are being performed."""

    @property
    def node_id(self) -> str:
        """The node's ID."""
        return self.identity.node_id

    @property
    def is_up(self) -> bool:
        """Whether it has a process."""
        return self.process is not None

    @property
    def is_saving(self) -> bool:
        """Whether its disk has work."""
        return self.process is not None and bool(self.process.works)

    @property
    def is_performing(self) -> bool:
        """Whether it is in the middle of its effects."""
        return self._performing is not None

    @property
    def has_failed(self) -> bool:
        """Whether its disk has failed, and its process does not know it yet."""
        unheard = () if self.process is None else self.process.unheard
        return any(done.error is not None for done in unheard)

    @property
    def can_be_torn(self) -> bool:
        """Whether some data is unsynced: a persist under way, or the rest of an earlier one."""
        state, (known, is_settled) = self.disk.state, self._settled
        if state is not known and not self.is_saving:  # to look at every sector takes long
            is_settled = state.is_settled
            self._settled = state, is_settled
        return self.is_saving or not is_settled

    @property
    def machine(self) -> Serving | None:
        """The machine or service in its process; None while it is down."""
        return None if self.process is None else self.process.machine

    # Inputs.

    def start(self) -> None:
        """Start a process from its open store."""
        self.process = Process(self.memory.start(self.now(), self.watch))
        self.feed()

    def hear(self, envelope: AnyEnvelope) -> None:
        """Let a message arrive."""
        if self.process is not None:
            self.feed(self._around.nodes.inputs(self, self.process, envelope))

    def tick(self) -> None:
        """Tick the node."""
        self.watch(happenings.Ticked(self.node_id, self.now()))
        self.feed((Tick(),))

    def feed(
        self, inputs: Iterable[object] = (), *, from_disk: bool = False, at_once: bool = True
    ) -> None:
        """Pass inputs to the node, and perform their effects unless it gathers more inputs.

        `from_disk`: it also hears of the oldest work of its disk, which ends unless it has ended.
        """
        process = self.process
        if process is None:
            return
        try:
            for each in inputs:
                if process.machine.stopped is None:
                    self._around.effects += 1
                    process.machine.receive(each, self.now())
            if at_once and process is not self._performing:  # else the call under way goes on
                self._perform(process, from_disk=from_disk)
        except StorageError as error:
            self._end(error)
        except _EndedError:
            pass

    def end_what_hung(self) -> None:
        """Let the disk end its work, if it has any."""
        if self.process is not None and (self.process.works or self.process.unheard):
            self.feed(from_disk=True)

    def _perform(self, process: Process, *, from_disk: bool) -> None:
        """Perform effects until there are none left, or the node waits for its disk."""
        before, self._performing = self._performing, process
        try:
            while True:
                saved = self._hear_disk(process) if from_disk else None
                if not process.is_closed:
                    self._around.perform(process.machine, self, saved)
                self._begin_work(process)
                from_disk = not self.hangs and bool(process.works or process.unheard)
                if not from_disk:
                    break
            self._see_to_its_end(process)
        finally:
            self._performing = before

    def finish_work(self) -> None:
        """Let the disk end the work under way. The node does not hear of it yet."""
        process = self.process
        if process is None:
            return
        self._around.effects += 1
        work, result, failure = process.works.popleft(), None, None
        try:
            result = self._do(work)
        except FaultError as error:
            failure = error
        process.unheard.append(Finished(work, result, failure))
        process.has_begun = False
        self._begin_work(process)
        if process.is_closed and not process.works:
            self._end(None)

    # The world of its node.

    def now(self) -> float:
        """Return the time on its own clock."""
        return self.clock.reading(self._around.now)

    def route(self, envelopes: Sequence[AnyEnvelope]) -> Sequence[AnyEnvelope]:
        """Send all envelopes. Return those that the node hears at once."""
        nodes, own = self._around.nodes, list[AnyEnvelope]()
        for envelope in envelopes:
            self._count()
            self.watch(happenings.Left(envelope, self.acknowledged))
            if nodes.carries_own or envelope.recipient != self.node_id:
                nodes.leave(self, envelope)
            else:
                self.watch(happenings.Arrived(envelope))
                own.append(envelope)
        return own

    def send(self, envelopes: Sequence[AnyEnvelope]) -> None:
        """See `World.send`."""
        self.route(envelopes)

    def save(self, save: Save[State]) -> bool:
        """See `World.save`. The disk begins when the node has nothing else to do."""
        self.work(save)
        if self.process is not None:
            self.process.asked_to_save_at = self.now()
        return False

    def work(self, job: Work) -> None:
        """See `World.work`."""
        self._count()
        if self.process is None:
            return
        if isinstance(job, Restore):  # it needs no disk
            self.process.unheard.append(_restored(job))
            self.watch(happenings.JobBegan(self.node_id, job))
        else:
            self.process.works.append(job)

    def answer(self, client: Any, reply: Any) -> None:
        """See `World.answer`."""
        self._count()
        self.watch(happenings.Replied(client, reply))

    def tell(self, event: Any) -> None:
        """See `World.tell`."""
        self._count()
        self.watch(happenings.Told(self.node_id, event))

    def catch_up(self, recipient: str, part: Any) -> None:
        """See `World.catch_up`."""
        self.route([Envelope(self.identity, recipient, part)])

    def _count(self) -> None:
        """Count an effect. Anything else may happen before it."""
        around, process = self._around, self.process
        around.effects += 1
        if around.effects >= around.alarm:
            around.ring(self.node_id)
            if self.process is not process:
                raise _EndedError

    # Its disk.

    def _begin_work(self, process: Process) -> None:
        if process.works and not process.has_begun:
            process.has_begun = True
            work = process.works[0]
            self.watch(
                happenings.SaveBegan(self.node_id, work.state)
                if isinstance(work, Save)
                else happenings.JobBegan(self.node_id, work)
            )

    def _hear_disk(self, process: Process) -> Save[State] | None:
        """Report the oldest finished work to the node. Return it if it is a save."""
        if not process.unheard:
            self.finish_work()
        if process.is_closed:
            process.unheard.clear()
            return None
        node_id, watch = self.node_id, self.watch
        work, result, error = process.unheard.popleft()
        if not isinstance(work, Save):
            done = JobDone(work, result, error)
            watch(happenings.JobEnded(node_id, done))
            self._around.effects += 1
            process.machine.receive(done, self.now())
        elif isinstance(error, FaultError):
            watch(happenings.SaveFailed(node_id, error))
            process.asked_to_save_at = None
            process.machine.failed(error)
        else:
            watch(happenings.SaveEnded(node_id, work.state))
            process.asked_to_save_at = None
            self.send(tuple(self._around.nodes.reports(self)))
            return work
        return None

    def _do(self, work: Work) -> Any:
        """Do a piece of work on the disk. Raises `FaultError` if that fails."""
        try:
            result = self.memory.perform(work.state if isinstance(work, Save) else work)
        except FaultError:
            self.cut_off += (work,)
            raise
        finally:
            self.acknowledged = self.memory.state
            self.mend()
        if isinstance(work, Save):  # it contains everything that an earlier job was to save
            self.cut_off = ()
        elif isinstance(work, CloseStore):  # it does not say how much it has saved
            self.cut_off += (work,)
        return result

    # The end of its process.

    def _see_to_its_end(self, process: Process) -> None:
        """End a process that has stopped. Close its store first if it was told to stop."""
        machine = process.machine = self._around.nodes.at_rest(process.machine)
        if machine.stopped is not None:
            self._end(machine.stopped)
        elif process.is_stopping and machine.may_stop and not process.is_closed:
            machine.give_up()
            self._around.perform(machine, self, None)
            process.is_closed = True
            self.work(CloseStore(machine.node.durable))
            self._perform(process, from_disk=False)

    def _end(self, error: FaultError | None) -> None:
        """End the process, which has stopped by itself."""
        self.end(Ending.KILL_WRITTEN, "it has stopped" + (f": {error}" if error else ""))
        self.watch(happenings.Ended(self.node_id, error))

    # Its store.

    def open(self) -> None:
        """Open its store, which ends with a write and a sync. The result is acknowledged.

        Raises `FaultError` if the store is damaged, or if the disk fails.
        """
        try:
            self.memory = self._open()
        finally:
            self.mend()
        self.before_start = self.acknowledged, self.cut_off
        self.acknowledged, self.cut_off = self.memory.state, ()
        self.backups.append(Backup(self.identity, self.disk.state, self.memory, self.acknowledged))

    def crash_while_opening(self, ending: Ending, write: int, why: str) -> None:
        """Begin to open its store, and crash during this write (from 1), or at the end.

        Raises `FaultError` if the store is damaged; then nothing is written.
        """
        with self._mended(), self.disk.recorded() as record:
            self._open()
        is_write = [method == "write_at" for method in record.methods]
        places = [place for place, yes in enumerate(is_write) if yes]
        if write <= len(places):
            calls = places[write - 1] + (ending is not Ending.KILL_UNWRITTEN)
            moments = zip(record.moments, record.after, strict=True)
            self.disk.state = [moment for moment, after in moments if after <= calls][-1]
        if ending.is_power_cut:
            self.disk.power_cut(_survivor(ending))
        self.cut_off += (Save(self.acknowledged, ()),)  # opening writes the state that it has read
        self._lose_process(why)

    def end(self, ending: Ending, why: str, step: int | None = None) -> None:
        """End the process, and perhaps cut the power, with the effects on the disk.

        `step` tells how far the disk has come with its work, modulo all its steps. By default,
        everything is written and nothing is synced.
        """
        if self.process is not None and self.process.works:
            work = self.process.works[0]
            self.cut_off += (work,)
            if ending is not Ending.KILL_UNWRITTEN:
                self._work_in_part(work, step)
        if ending.is_power_cut:
            self.disk.power_cut(_survivor(ending, step))
        self._lose_process(why)

    def break_disk(self, failure: str) -> None:
        """Let the next call of the disk fail, in a way that `Fail` describes."""
        match failure:
            case "io":
                self.disk.fault = nth_call_fails(0, errno.EIO, ["sync"])
            case "full":
                self.disk.fault = nth_call_fails(0, errno.ENOSPC, ["create_file", "write_at"])
            case _:
                self.disk.taken_by_a_write = SECTOR_BYTES

    def mend(self) -> None:
        """Repair the disk."""
        self.disk.fault = None
        self.disk.taken_by_a_write = None

    def replace_disk(self, identity: Identity) -> None:
        """Replace the disk by a new one, with another incarnation of the same node."""
        self.identity = identity
        self.disk = SimulatedDisk(self._around.nodes.fresh_disk(identity))
        self.acknowledged, self.cut_off = self._around.nodes.nothing, ()

    def put_back(self, start: int) -> None:
        """Take a copy of the folder, as it was at this start (from 1); with 0, its own folder."""
        if not self.copy:
            self._own_folder = self.identity, self.disk.state, self.acknowledged, self.cut_off
        if start:
            self._copies += 1
            self.copy = self._copies
            self.identity, self.disk.state, _, self.acknowledged = self.backups[start - 1]
            self.cut_off = ()
        else:
            self.copy = 0
            self.identity, self.disk.state, self.acknowledged, self.cut_off = self._own_folder

    def _open(self) -> Memory:
        try:
            return self._around.nodes.open(self.identity, self.disk)
        except FaultError as error:
            self._lose_process(str(error))
            raise

    def _work_in_part(self, work: Work, step: int | None) -> None:
        # A job may fail for lack of handles. Only mutants go on with a failed store, or never sync.
        with self._mended(), self.disk.recorded() as record, suppress(FaultError):
            self.memory.perform(work.state if isinstance(work, Save) else work)
        if step is None:  # written, but not synced yet
            step = -2 if record.methods[-1:] == ["sync"] else -1
        self.disk.state = record.moments[step % len(record.moments)]

    @contextmanager
    def _mended(self) -> Generator[None]:
        """Let the disk work inside the block, whose calls are undone later."""
        disk = self.disk
        newest, fault, taken = disk.newest, disk.fault, disk.taken_by_a_write
        self.mend()
        try:
            yield
        finally:
            disk.newest, disk.fault, disk.taken_by_a_write = newest, fault, taken

    def _lose_process(self, why: str) -> None:
        self.disk.kill()
        self.process = None
        self.why_down = why


def _survivor(ending: Ending, step: int | None = None) -> Survivor:
    whole: Survivor | None = {Ending.POWER_OLD: old, Ending.POWER_NEW: new}.get(ending)
    return whole or (Mixture(TORN) if step is None else Drawn(Random(step)))  # noqa: S311 - it must be repeatable


def _restored(job: Restore[Any]) -> Finished:
    """Do a job that needs no disk."""
    try:
        return Finished(job, job.perform())
    except Exception as error:  # noqa: BLE001 - the service handles it
        return Finished(job, error=error)
