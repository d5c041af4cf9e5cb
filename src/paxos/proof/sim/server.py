"""One server of a simulated cluster: a node's process, clock and disk.

It runs the production `perform`, services and stores, so a simulated crash leaves the same state
behind as a real one.
"""

import errno
import math
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from random import Random
from typing import Any, NamedTuple, Protocol, cast

from paxos._engine.events import Abandon, AnyTask, CodeJob, JobDone, Restore
from paxos.durable.errors import StorageError
from paxos.errors import FaultError, MisuseError
from paxos.machine import Tick
from paxos.messages import Envelope, Identity
from paxos.proof.rules.breakage import Perform
from paxos.proof.scenario import trace
from paxos.proof.scenario.cluster import ClusterModel
from paxos.proof.scenario.commands import Ending, Instruction
from paxos.proof.scenario.trace import AnyEnvelope, TraceEvent
from paxos.proof.sim import disk_state
from paxos.proof.sim._code_jobs import (
    ABANDONED,
    CodeBegan,
    UserJob,
    perform_job,
    size_of,
    thread_of,
)
from paxos.proof.sim.clock import Clock
from paxos.proof.sim.disk_state import SECTOR_BYTES, DiskState
from paxos.proof.sim.log.cluster import LogCluster
from paxos.proof.sim.process import Memory, Serving, SimulatedProcess, State, Work
from paxos.proof.sim.simulated_disk import FailingCall, Record, SimulatedDisk
from paxos.service import Save, World
from paxos.store._disk_tasks import CloseStore

MAX_EFFECTS_PER_INPUT = 50_000
"""A node with more effects in one step is in an endless loop."""


class NeverSentError(MisuseError):
    """A command names a message that no node has sent."""


class Nodes(Protocol):
    """The node factory and the network for one kind of cluster.

    The network retains sent messages, so each can be delivered any number of times, or never.
    """

    cluster: ClusterModel | LogCluster
    nothing: State
    """The state of a new node."""

    carries_own: bool = False
    """Whether a node's messages to itself use the network. If not, they arrive immediately."""

    def fresh_disk(self, identity: Identity) -> DiskState:
        """Return the disk of a new node."""
        ...

    def open(self, identity: Identity, disk: SimulatedDisk) -> Memory:
        """Open a store. Raises `FaultError` if it is damaged, or if the disk fails."""
        ...

    def at_rest(self, machine: Serving) -> Serving:
        """Normalize an idle machine. Only abstract time needs this."""
        return machine

    def leave(self, server: Server, envelope: AnyEnvelope) -> None:
        """Retain a sent message for later delivery."""
        ...

    def find(self, delivery: Any) -> AnyEnvelope:
        """Return the message that a command names. Raises `NeverSentError`."""
        ...

    def delivery_of(self, envelope: AnyEnvelope) -> Instruction | None:
        """Return the command that delivers a message, or None if it is no longer retained."""
        ...

    def inputs(
        self, server: Server, process: SimulatedProcess, envelope: AnyEnvelope
    ) -> Iterable[object]:
        """Record the arrival of a message, and return the resulting inputs for the node."""
        server.watch(trace.Arrived(envelope))
        return (envelope,)

    def deploy(self, node_id: str, release: str) -> None:
        """Choose the code of a node's next start. Raises `MisuseError` if there is no such code."""
        raise MisuseError("only a log has releases: remove the deploy command")

    def set_wall_clock(self, setting: Any, now: Callable[[], float]) -> None:
        """Perform a `SetWallClock`. Raises `MisuseError` if the nodes have no such clock."""
        raise MisuseError("only a log has wall clocks: remove the wall-clock command")

    def measurements(self, server: Server) -> Iterable[object]:
        """Return the inputs that tell a node how full its disk is."""
        return ()

    def reports(self, server: Server) -> Iterable[AnyEnvelope]:
        """Return the messages in which a node reports its disk position after a save."""
        return ()


@dataclass(eq=False)
class Surroundings:
    """The state that all servers of a simulated cluster share."""

    nodes: Nodes
    perform: Perform
    watch: Callable[[TraceEvent], object]
    now: float = 0.0
    """The simulated time, in seconds."""

    effects: int = 0
    """The number of effects so far: inputs, `World` calls, disk completions, crashes, restarts."""

    alarm: float = math.inf
    """When `effects` reaches this number, `ring` is called with the ID of the acting node."""

    ring: Callable[[str], object] = lambda node_id: None


class Backup(NamedTuple):
    """A copy of a node's data directory, taken when the node started."""

    identity: Identity
    disk: DiskState
    memory: Memory
    state: State

    def __deepcopy__(self, _: object) -> Backup:
        return self


class _CrashedError(Exception):
    """Unwinds the stack when a process crashes between two effects."""


class Server(World[State]):
    """A simulated server. It owns a clock and a disk, and is the `World` of its node's process."""

    def __init__(self, identity: Identity, around: Surroundings) -> None:
        """Create a server whose node has never run. `around` is shared by the whole cluster."""
        self.identity = identity
        self.clock = Clock()
        self.disk = SimulatedDisk(around.nodes.fresh_disk(identity))
        self.memory: Memory
        """The node's store, once it has been opened."""

        self.process: SimulatedProcess | None = None
        """The node's process, or None while the node is down."""

        self.acknowledged: Any = around.nodes.nothing  # the state of an empty store
        """The latest state that the store has acknowledged as durable."""

        self.cut_off: tuple[Work, ...] = ()
        """Failed or interrupted disk work, which may have been partly written."""

        self.before_start: tuple[State, tuple[Work, ...]] = self.acknowledged, ()
        """The values of `acknowledged` and `cut_off` before the last start, to check recovery."""

        self.backups: list[Backup] = []
        """The copies of the data directory, one from each start of the node."""

        self.copy = 0
        """The number of the stale copy that the node runs from, or 0 for its own data directory."""

        self._own_data_dir: tuple[Identity, DiskState, Any, tuple[Work, ...]]
        """The node's real data directory, which is set aside while it runs from a copy."""

        self.hangs = False
        """Whether the disk hangs, so that only a scenario command completes its work."""

        self.last_catch_up: AnyEnvelope | None = None
        """The newest message that was sent with the low priority of a catch-up."""

        self.last_input_at = 0.0
        """When `feed` last passed the node an input, by its own clock."""

        self.has_stopped = False
        """Whether its last process exited on its own, instead of being killed."""

        self.why_down = "it was never started"
        self.watch = around.watch
        """The callback that receives each trace event."""

        self._around = around
        self._settled: tuple[DiskState | None, bool] = None, True
        """The last disk state examined, and its cached `is_settled`."""

        self._performing: SimulatedProcess | None = None
        """The process whose effects are being performed."""

        self._effect_limit = 0
        """The effect count by which the current step must end."""

    @property
    def node_id(self) -> str:
        """The node's ID."""
        return self.identity.node_id

    @property
    def is_up(self) -> bool:
        """Whether the node has a process."""
        return self.process is not None

    @property
    def is_saving(self) -> bool:
        """Whether the disk has pending work."""
        return self.process is not None and bool(self.process.works)

    @property
    def is_performing(self) -> bool:
        """Whether the node's effects are being performed right now."""
        return self._performing is not None

    @property
    def has_failed(self) -> bool:
        """Whether the disk has failed, and the process has not been notified yet."""
        unreported = () if self.process is None else self.process.unreported
        return any(done.error is not None for done in unreported)

    @property
    def can_be_torn(self) -> bool:
        """Whether there is unsynced data, from the persist in flight or from an earlier one."""
        state = self.disk.state
        known, is_settled = self._settled
        if state is not known and not self.is_saving:  # scanning every sector is slow
            is_settled = state.is_settled
            self._settled = state, is_settled
        return self.is_saving or not is_settled

    @property
    def machine(self) -> Serving | None:
        """The machine or service of the process, or None while the node is down."""
        return None if self.process is None else self.process.machine

    # Inputs.

    def start(self) -> None:
        """Start a process from the open store."""
        self.process = SimulatedProcess(self.memory.start(self.now(), self.watch))
        self.feed()

    def tick(self) -> None:
        """Let the node check its timers."""
        self.watch(trace.Ticked(self.node_id, self.now()))
        self.feed((Tick(),))

    def feed(
        self, inputs: Iterable[object] = (), *, from_disk: bool = False, at_once: bool = True
    ) -> None:
        """Pass inputs to the node, and perform their effects unless `at_once` is false.

        With `from_disk`, also report the oldest disk work to the node, completing it first if
        necessary.
        """
        process = self.process
        if process is None:
            return
        if self._performing is None:
            self._effect_limit = self._around.effects + MAX_EFFECTS_PER_INPUT
        try:
            for item in inputs:
                if process.machine.stopped is None:
                    self._around.effects += 1  # the cluster's effect count includes inputs
                    self.last_input_at = self.now()
                    process.machine.receive(item, self.last_input_at)
            if at_once and process is not self._performing:  # not in a nested call
                self._perform(process, from_disk=from_disk)
        except StorageError as error:
            self._end(error)
        except _CrashedError:
            pass  # a fault killed the process between two effects

    def finish_hung_work(self) -> None:
        """Complete any disk work that was held up by a hang."""
        if self.process is not None and (self.process.works or self.process.unreported):
            self.feed(from_disk=True)

    def _perform(self, process: SimulatedProcess, *, from_disk: bool) -> None:
        """Perform effects until there are none left, or the node waits for its disk."""
        before, self._performing = self._performing, process
        try:
            while True:
                saved = self._report_work(process) if from_disk else None
                if not process.is_closed:
                    self._around.perform(process.machine, self, saved)
                self._begin_work(process)
                from_disk = not self.hangs and bool(process.works or process.unreported)
                if not from_disk:
                    break
            self._exit_if_stopped(process)
        finally:
            self._performing = before

    def finish_work(self) -> None:
        """Complete the current disk work without notifying the node."""
        process = self.process
        if process is None:
            return
        self._around.effects += 1
        work = process.works.popleft()
        job = cast("AnyTask", work)  # a `JobDone` also carries the result of a save
        try:
            done = JobDone(job, self._do(work))
            if isinstance(work, Save):  # a save supersedes all interrupted earlier work
                self.cut_off = ()
        except FaultError as error:
            done = JobDone(job, error=error)
        if done.error or isinstance(work, CloseStore):
            # The work was not acknowledged, but some of it may have reached the disk.
            self.cut_off += (work,)
        self.acknowledged = self.memory.state
        self.repair_disk()  # an injected failure affects only one piece of work
        process.unreported.append(done)
        process.has_begun = False  # refers to the next work in the queue
        self._begin_work(process)
        if process.is_closed and not process.works:
            self._end(error=None)  # a clean exit

    # The `World` interface.

    def now(self) -> float:
        """Return the time on the node's own clock."""
        return self.clock.reading(self._around.now)

    def route(self, envelopes: Sequence[AnyEnvelope]) -> Sequence[AnyEnvelope]:
        """Send the envelopes. Return those that the node delivers to itself immediately."""
        nodes = self._around.nodes
        own = list[AnyEnvelope]()
        for envelope in envelopes:
            self._count()
            self.watch(trace.Left(envelope, self.acknowledged))
            if nodes.carries_own or envelope.recipient != self.node_id:
                nodes.leave(self, envelope)
            else:
                self.watch(trace.Arrived(envelope))
                own.append(envelope)
        return own

    def send(self, envelopes: Sequence[AnyEnvelope]) -> None:
        self.route(envelopes)

    def save(self, save: Save[State]) -> bool:
        """Queue a save. The disk starts it once the node has no other effects to perform."""
        self.work(save)
        if self.process is not None:
            self.process.asked_to_save_at = self.now()
        return False

    def work(self, job: Work) -> None:
        self._count()
        if self.process is None:
            return
        if isinstance(job, CodeJob | Abandon):
            self._begin_code(self.process, job)
            return
        if not isinstance(job, Restore):
            self.process.works.append(job)
            return
        try:  # this job needs no disk
            self.process.unreported.append(JobDone(job, job.perform()))
        except Exception as error:  # noqa: BLE001 - the service handles it
            self.process.unreported.append(JobDone(job, error=error))
        self.watch(trace.JobBegan(self.node_id, job))

    def answer(self, client: Any, reply: Any) -> None:
        """Report a reply. `client` is the call itself, or the number of its connection."""
        self._count()
        question: trace.Question[Any] = client
        if isinstance(client, int) and self.process is not None:
            number: int = reply.number
            question = self.process.questions[number]
        self.watch(trace.Replied(question, reply))

    def tell(self, event: Any) -> None:
        self._count()
        self.watch(trace.Told(self.node_id, event))

    def catch_up(self, recipient: str, part: Any) -> None:
        self.last_catch_up = Envelope(self.identity, recipient, part)
        self.route([self.last_catch_up])

    def _count(self) -> None:
        """Count an effect. A crash or another input may be injected just before it."""
        around = self._around
        process = self.process
        around.effects += 1
        if around.effects > self._effect_limit and self.is_performing:
            raise RuntimeError(f"{self.node_id} never finishes its effects")
        if around.effects >= around.alarm:
            around.ring(self.node_id)
            if self.process is not process:
                raise _CrashedError

    # The user's code.

    def _begin_code(self, process: SimulatedProcess, task: CodeJob | Abandon) -> None:
        """Like disk work, a job ends at once, unless the node hangs."""
        job = cast("UserJob", task.job if isinstance(task, Abandon) else task)
        thread = thread_of(job)
        if isinstance(task, Abandon):
            if process.code_jobs.pop(thread, None) is not None:
                process.code_jobs[ABANDONED] = job
        elif self.hangs:
            job.running = 0
            process.code_jobs[thread] = job
            self.watch(CodeBegan(self.node_id, job))
        else:
            self._run_code(job, size_of(job))
            process.unreported.append(JobDone(job))

    def compute(self, job: UserJob, count: int) -> None:
        """End a job after this many calls, or after all if `count` is 0."""
        self._run_code(job, count or size_of(job))
        self.feed((JobDone(job),))

    def stall(self, job: UserJob, count: int) -> None:
        """Run this many calls of a job, and never end the next one, if there is one."""
        if self._run_code(job, count):
            job.running = count
        else:
            self.feed((JobDone(job),))

    def _run_code(self, job: UserJob, count: int) -> bool:
        return perform_job(job, count, seed=f"{self.node_id} {self._around.effects}")

    # Disk work.

    def _begin_work(self, process: SimulatedProcess) -> None:
        if process.works and not process.has_begun:
            process.has_begun = True
            work = process.works[0]
            if isinstance(work, Save):
                self.watch(trace.SaveBegan(self.node_id, work.state))
            else:
                self.watch(trace.JobBegan(self.node_id, work))

    def _report_work(self, process: SimulatedProcess) -> Save[State] | None:
        """Report the oldest completed disk work to the node, completing one first if necessary.

        A successful save is returned instead, for the caller to report.
        """
        if not process.unreported:
            self.finish_work()
        if process.is_closed:
            process.unreported.clear()
            return None
        done = process.unreported.popleft()
        work = cast("Work", done.job)
        if not isinstance(work, Save):
            self.watch(trace.JobEnded(self.node_id, done))
            self._around.effects += 1
            process.machine.receive(done, self.now())
        elif isinstance(done.error, FaultError):
            self.watch(trace.SaveFailed(self.node_id, done.error))
            process.asked_to_save_at = None
            process.machine.failed(done.error)
        else:
            self.watch(trace.SaveEnded(self.node_id, work.state))
            process.asked_to_save_at = None
            # After a save, a log's node may tell its peers how far its disk has been written.
            position_reports = tuple(self._around.nodes.reports(self))
            self.route(position_reports)
            return work
        return None

    def _do(self, work: Work) -> Any:
        """Perform one save or job on the disk. Raises `FaultError` if it fails."""
        return self.memory.perform(work.state if isinstance(work, Save) else work)

    # Process exit.

    def _exit_if_stopped(self, process: SimulatedProcess) -> None:
        """Exit the process if its node has stopped. On a graceful stop, close the store first."""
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
        """Record that the process has exited on its own."""
        self.end(Ending.KILL_WRITTEN, "it has stopped" + (f": {error}" if error else ""))
        self.has_stopped = True
        self.watch(trace.Ended(self.node_id, error))

    # The store.

    def open(self) -> None:
        """Open the store. This writes and syncs the recovered state, so it counts as acknowledged.

        Raises `FaultError` if the store is damaged, or if the disk fails.
        """
        try:
            self.memory = self._open()
        finally:
            self.repair_disk()
        self.before_start = self.acknowledged, self.cut_off
        self.acknowledged = self.memory.state
        self.cut_off = ()
        self.backups.append(Backup(self.identity, self.disk.state, self.memory, self.acknowledged))

    def crash_while_opening(self, ending: Ending, write: int, why: str) -> None:
        """Start to open the store, and crash during write number `write`, counted from 1.

        If there are fewer writes, the crash comes after the last. Raises `FaultError`, without
        writing anything, if the store is damaged.
        """
        with self._dry_run() as record:
            self._open()
        # The dry run has recorded every disk call, and the disk's states along the way.
        write_indexes = [
            index for index, method in enumerate(record.methods) if method == "write_at"
        ]
        if write <= len(write_indexes):
            completed_calls = write_indexes[write - 1]
            if ending is not Ending.KILL_UNWRITTEN:
                completed_calls += 1  # the write itself
            # Pair each state of the disk with the number of calls that had started by then.
            history = zip(record.moments, record.after, strict=True)
            states_before_crash = [state for state, calls in history if calls <= completed_calls]
            self.disk.state = states_before_crash[-1]
        # Opening rewrites the state that it read, so the crash has interrupted a save of it.
        self.cut_off += (Save(self.acknowledged, ()),)
        self.end(ending, why)

    def end(self, ending: Ending, why: str, step: int | None = None) -> None:
        """Kill the process or cut the power, and update the disk accordingly.

        `step` is the last completed step of the current disk work, modulo the number of steps. By
        default, everything is written and nothing is synced. `why` explains why the node is down.
        """
        if self.process is not None and self.process.works:
            work = self.process.works[0]
            self.cut_off += (work,)  # interrupted work may have been partly written
            if ending is not Ending.KILL_UNWRITTEN:
                self._do_partly(work, step)
        if ending.is_power_cut:
            # `_survivor` selects which of the unsynced data is on the disk afterward.
            self.disk.power_cut(_survivor(ending, step))
        self.disk.kill()
        self.process = None
        self.why_down = why
        self.has_stopped = False  # true only for a process that exits on its own

    def break_disk(self, failure: str) -> None:
        """Make the next disk call fail. `Fail` describes the kinds of failure."""
        if failure == "io":
            self.disk.fault = FailingCall(0, errno.EIO, ["sync"])
        elif failure == "full":
            self.disk.fault = FailingCall(0, errno.ENOSPC, ["create_file", "write_at"])
        else:
            self.disk.taken_by_a_write = SECTOR_BYTES

    def repair_disk(self) -> None:
        """Clear any injected disk failure."""
        self.disk.fault = self.disk.taken_by_a_write = None

    def replace_disk(self, identity: Identity) -> None:
        """Replace the disk with a new one, for a new incarnation of the same node."""
        self.identity = identity
        self.disk = SimulatedDisk(self._around.nodes.fresh_disk(identity))
        self.acknowledged = self._around.nodes.nothing
        self.cut_off = ()

    def put_back(self, start: int) -> None:
        """Restore the data directory as it was at start number `start`, or the real one if 0."""
        if not self.copy:
            self._own_data_dir = self.identity, self.disk.state, self.acknowledged, self.cut_off
        self.copy = len(self.backups) if start else 0  # unique, because each start adds a backup
        if start:
            self.identity, self.disk.state, _, self.acknowledged = self.backups[start - 1]
            self.cut_off = ()
        else:
            self.identity, self.disk.state, self.acknowledged, self.cut_off = self._own_data_dir

    def _open(self) -> Memory:
        try:
            return self._around.nodes.open(self.identity, self.disk)
        except FaultError as error:
            self.end(Ending.KILL_UNWRITTEN, str(error))
            raise

    def _do_partly(self, work: Work, step: int | None) -> None:
        # A job may run out of file handles. Only mutants keep using a failed store, or never sync.
        with self._dry_run() as record, suppress(FaultError):
            self._do(work)
        if step is None:  # written, but not synced yet
            step = -2 if record.methods[-1:] == ["sync"] else -1
        self.disk.state = record.moments[step % len(record.moments)]

    @contextmanager
    def _dry_run(self) -> Generator[Record]:
        """Record the disk calls of a block without injected failures, for the caller to undo."""
        disk = self.disk
        before = disk.newest, disk.fault, disk.taken_by_a_write
        self.repair_disk()
        try:
            with disk.recorded() as record:
                yield record
        finally:
            disk.newest, disk.fault, disk.taken_by_a_write = before


def _survivor(ending: Ending, step: int | None) -> disk_state.Survivor:
    if ending is not Ending.POWER_TORN:
        return disk_state.old if ending is Ending.POWER_OLD else disk_state.new
    return disk_state.Mixture(disk_state.TORN) if step is None else disk_state.Drawn(Random(step))  # noqa: S311 - it must be reproducible
