"""Catching up: a node gets what it has missed, as entries or as a snapshot.

Each node takes snapshots regularly, so that its log can be trimmed. It offers the newest one to
others, and fetches one itself if the entries that it lacks are gone.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar

from paxos.codec.decision import MalformedError
from paxos.engine.events import AnyJob, Client, JobDone, Note, Outbox, Restore, StoreView
from paxos.engine.requests import PendingRequests
from paxos.engine.rpc import (
    AskForSnapshot,
    Declined,
    LogReply,
    Offer,
    Overloaded,
    Part,
    Piece,
    SnapshotPart,
    Want,
)
from paxos.errors import FaultError, MisuseError
from paxos.heartbeat import NEVER
from paxos.log.entries import NO_CONFIGURATIONS
from paxos.log.events import Installed
from paxos.log.messages import Decisions
from paxos.log.slots import LogState
from paxos.state_machine.application import StateMachine, name_of
from paxos.state_machine.errors import MachineError
from paxos.state_machine.replica import Replica, Restored
from paxos.state_machine.snapshots import (
    CHUNK_BYTES,
    Description,
    SnapshotError,
    SnapshotStream,
    decode_description,
    encode_description,
)
from paxos.store.jobs import (
    AddChunk,
    AddPiece,
    BeginFetch,
    BeginSnapshot,
    Chunks,
    DropFetched,
    DropSnapshot,
    Entries,
    FinishSnapshot,
    InstallFetched,
    JobRefusedError,
    OpenFetched,
    ReadEntries,
    ReadPiece,
    ReadSnapshot,
    SnapshotInfo,
    max_log_bytes,
)

if TYPE_CHECKING:
    from paxos.store.log_store import LogStore

M = TypeVar("M", bound=StateMachine)

REPLAY_BYTES = 4 << 20
"""How many bytes of entries are read at once after a start."""

STALL = 1.0
"""Seconds without a piece, after which the snapshot is requested again, perhaps from another node.
A piece takes a fraction of that, and nodes repeat their offers."""

SLOT_BYTES = 1024
"""Snapshots are spaced so that they write at most this many bytes per slot."""

MIN_STRETCHED = 10_000
"""A shorter interval between snapshots than this default is a request to keep exactly that one."""

TURN_BYTES, TURN = 4 << 20, 0.25
"""Members take turns at writing a snapshot. A turn lasts `TURN` seconds per `TURN_BYTES`."""

NO_SNAPSHOT = SnapshotInfo(0, NO_CONFIGURATIONS, 0, b"")

MAX_REFUSED = 64
"""How many unusable snapshots are remembered: one for each possible member."""


Steps: TypeAlias = Generator[AnyJob | None, Any, None]
"""A longer task, step by step: it yields a job and gets its result, or yields None and waits."""

REFUSALS = (JobRefusedError, SnapshotError, MalformedError)
"""Errors that end such a task, and not the node."""


def catch_up(replica: Replica[M], store: LogStore, chunks: Chunks | None) -> None:
    """Bring a new replica up to date with its node's store. `chunks` are those of its snapshot.

    Raises `FaultError` if the snapshot cannot be used, and the errors of `Replica.apply`.
    """
    if store.snapshot is not None and chunks is not None:
        try:
            replica.restore(decode_description(store.snapshot.description), chunks)
        except MisuseError as error:
            raise FaultError(f"the snapshot on the disk cannot be used: {error}") from error
        finally:
            chunks.close()
    while replica.applied_below < store.chosen_below:
        for proposal in store.entries(replica.applied_below, REPLAY_BYTES):
            replica.apply(replica.applied_below, proposal.value)
    replica.configurations = store.state.configurations  # no entry contains the first ones


class Tasks:
    """Gives jobs to the disk, and their results back to the tasks that wait for them."""

    def __init__(self, out: Outbox) -> None:
        self.out = out
        self._waiting: dict[int, tuple[AnyJob, Steps]] = {}
        """The tasks, by the ID of the job that they wait for."""

    def go_on(self, task: Steps, given: object = None, error: Exception | None = None) -> None:
        """Take the next step of a task, with what it has waited for."""
        try:
            job = task.send(given) if error is None else task.throw(error)
        except (StopIteration, *REFUSALS):
            return
        if job is not None:
            self._waiting[id(job)] = job, task
            self.out.jobs.append(job)

    def job_done(self, done: JobDone) -> None:
        """Go on with the task of this job. Raises errors that must stop the node."""
        if done.error is not None:
            if not isinstance(done.error, REFUSALS):
                raise done.error
            self.out.notes.append(Note(f"gives up: {done.error}", done.error))
        if id(done.job) in self._waiting:
            _, task = self._waiting.pop(id(done.job))
            self.go_on(task, done.result, done.error)


class CatchUp:
    """Takes, sends and fetches what this node and others have missed."""

    def __init__(
        self,
        answering: PendingRequests,
        out: Outbox,
        store: StoreView,
        *,
        every: int,
        piece_bytes: int,
    ) -> None:
        """Take a snapshot after `every` entries. Send it to others in pieces of `piece_bytes`."""
        self._tasks = Tasks(out)
        self.taking = SnapshotTaking(answering, self._tasks, store, every)
        self._fetching = SnapshotFetching(answering, self._tasks, self.taking)
        self._answering = answering
        self._out = out
        self._piece_bytes = piece_bytes
        self._helped: set[str] = set()
        """Nodes for which the disk is reading missed entries."""

        self._begun_at = -1
        """How many slots were applied when a snapshot was begun for a client."""

    def begin_snapshot(self, node_id: str = "", now: float = 0.0) -> None:
        """Take a snapshot, unless one is being taken or a more recent one is being fetched.

        With a `node_id`, writing waits for that member's turn.
        """
        own_below = self._answering.replica.applied_below
        if self.taking.is_under_way:
            self.taking.resume()
        elif self._fetching.gives_way_to(own_below):
            self.taking.begin(node_id, now)

    def read_for(self, recipient: str, slot: int, now: float) -> None:
        """Send a node the entries from this slot on, unless it is being helped already."""
        if recipient not in self._helped:
            self._tasks.go_on(self._help(recipient, slot, now))

    def receive(self, sender: str, part: Part, known_below: int, now: float) -> None:
        """Handle another node's message about a snapshot.

        This node knows all below `known_below`.
        """
        self._fetching.now, self._fetching.known_below = now, known_below
        match part:
            case Want(chosen_below, offset):
                self._tasks.go_on(self._send_piece(sender, chosen_below, offset, now))
            case Offer(chosen_below) if chosen_below > known_below:
                self.taking.resume()
                if not self.taking.is_under_way:
                    self._fetching.consider(sender, part)
            case Offer():
                pass
            case Piece():
                self._fetching.add(sender, part)

    def job_done(self, done: JobDone, known_below: int, now: float) -> None:
        """Handle the result of a job. Raises errors that must stop the node."""
        self._fetching.now, self._fetching.known_below = now, known_below
        self._tasks.job_done(done)

    def read_for_client(self, client: Client, call: AskForSnapshot, now: float) -> None:
        """Send a client a part of a snapshot. Take one first if the newest one is too old."""
        self._tasks.go_on(self._send_part(client, call, now))

    def _help(self, recipient: str, slot: int, now: float) -> Steps:
        """Send a node the entries that it has missed, or offer it a snapshot."""
        self._helped.add(recipient)
        try:
            found: Entries | SnapshotInfo = yield ReadEntries(recipient, slot, now)
        finally:
            self._helped.discard(recipient)
        if not isinstance(found, Entries):
            offer = Offer(found.chosen_below, found.size, found.description)
            self._out.parts.append((recipient, offer))
        elif found.proposals:
            page = Decisions(found.slot, found.proposals, found.chosen_below)
            self._out.parts.append((recipient, page))

    def _send_piece(self, recipient: str, chosen_below: int, offset: int, now: float) -> Steps:
        data = yield ReadPiece(recipient, chosen_below, offset, self._piece_bytes, now)
        if data:
            self._out.parts.append((recipient, Piece(chosen_below, offset, data)))

    def _send_part(self, client: Client, call: AskForSnapshot, now: float) -> Steps:
        reader = f"client {call.reader}"  # no node's ID has a blank
        found: tuple[SnapshotInfo, bytes] | None = yield ReadSnapshot(
            reader, call.below, call.offset, self._piece_bytes, now
        )
        reply: LogReply
        if found is not None:
            info, data = found
            reply = SnapshotPart(
                call.number, name_of(self._answering.replica.machine), info.description, data
            )
        elif self.taking.is_under_way or self._answering.replica.applied_below < call.below:
            self.taking.resume()
            reply = Overloaded(call.number)  # so the client asks again
        elif self._begun_at >= call.below:
            self._begun_at = -1
            reply = Declined(call.number, "it could take no snapshot: its log says why")
        else:
            self._begun_at = self._answering.replica.applied_below
            self.begin_snapshot()
            reply = Overloaded(call.number)
        self._out.replies.append((client, reply))


class SnapshotTaking:
    """The snapshot that this node is taking, if any, and when the next one is due."""

    def __init__(
        self, answering: PendingRequests, tasks: Tasks, store: StoreView, every: int
    ) -> None:
        """Take a snapshot after `every` entries, or sooner if they outgrow the last snapshot."""
        self._answering = answering
        self._tasks = tasks
        self._store = store
        self._every = every
        self.due_at = self._after(store.snapshot.chosen_below if store.snapshot else 0)
        """The number of applied slots at which the next snapshot is due. A full disk does not lower
        it: an attempt at every step would only fill the disk again."""

        self.due_at_bytes = max_log_bytes(store.snapshot)
        """The same in bytes of log."""

        self.is_gathering = False
        """Whether the replica is held until all chunks are in memory. If so, call `gather` soon."""

        self.is_written = False
        """Whether all chunks are on disk. If so, call `finish`."""

        self.resume_at = NEVER
        """When it is this node's turn to write the snapshot. From then on, call `resume`."""

        self._task: Steps | None = None

    @property
    def is_under_way(self) -> bool:
        """Whether a snapshot is being taken."""
        return self._task is not None

    def begin(self, node_id: str = "", now: float = 0.0) -> None:
        """Capture the current state, and write it when it is this member's turn.

        All members capture the same slot, so that their digests can be compared. They encode and
        write it one after another, so that the others can form a quorum at full speed.
        """
        replica = self._answering.replica
        self.count_from(replica.applied_below)
        delay = self._size() // TURN_BYTES * TURN
        if delay:
            delay *= sum(it.node_id < node_id for it in replica.configurations.newest.members)
        if delay and replica.machine.snapshot_stays:
            self.resume_at = now + delay
        self._task = self._take()
        self._tasks.go_on(self._task)

    def resume(self) -> None:
        """Stop waiting for this node's turn."""
        if self.resume_at < NEVER:
            self.resume_at = NEVER
            self.gather()

    def gather(self) -> None:
        """Take the next chunk into memory. After the last one, the replica goes on."""
        if self._task is not None:
            self._tasks.go_on(self._task)

    def finish(self, state: LogState[bytes], now: float) -> None:
        """Install the snapshot. `state` must not be older than any state on its way to the disk.

        Otherwise the store would write old votes again, and take them for the newest.
        """
        self.is_written = False
        if self._task is not None:
            self._tasks.go_on(self._task, (state, now))

    def _take(self) -> Steps:
        out, replica = self._tasks.out, self._answering.replica
        taking, has_begun = None, False
        try:
            with self._keeping_the_log():
                taking = replica.snapshot()
            chunks = self._chunks(taking)
            if not replica.machine.snapshot_stays:
                chunks = iter((yield from self._gather(chunks)))
            if self.resume_at < NEVER:
                yield None  # until `resume`
            has_begun = True
            yield BeginSnapshot()
            for chunk in chunks:
                yield AddChunk(chunk)
            self.is_written = True
            state, now = yield None  # from `finish`
            yield FinishSnapshot(info_of(taking.description), state, now)
            below = taking.description.chosen_below
            self.due_at = self._after(below)  # its size is known now
            out.notes.append(Note(f"has a snapshot of all slots below {below}"))
        except REFUSALS:  # it is tried again when the next one is due
            self._let_go()
            if has_begun:
                out.jobs.append(DropSnapshot())
        self._task, self.resume_at = None, NEVER
        if taking is not None:
            taking.close()

    def _gather(self, chunks: Iterator[bytes]) -> Generator[None, None, list[bytes]]:
        """Hold the replica until all chunks are in memory: one in each step of the node."""
        gathered: list[bytes] = []
        self.is_gathering = True
        self._answering.hold()
        yield
        for chunk in chunks:
            gathered.append(chunk)
            yield
        self._let_go()
        return gathered

    def _let_go(self) -> None:
        if self.is_gathering:
            self.is_gathering = False
            self._answering.release()

    def _chunks(self, taking: SnapshotStream) -> Iterator[bytes]:
        with self._keeping_the_log():
            yield from taking

    @contextmanager
    def _keeping_the_log(self) -> Generator[None]:
        """If the machine gives no snapshot, other nodes may have none, either. The log has all."""
        try:
            yield
        except MachineError as error:
            self._tasks.out.notes.append(
                Note(f"keeps its whole log, as long as it cannot take a snapshot: {error}", error)
            )
            raise JobRefusedError(str(error)) from error

    def count_from(self, below: int) -> None:
        """Count the entries after a snapshot, whether this node took it or fetched it."""
        self.due_at = self._after(below)
        self.due_at_bytes = self._store.log_bytes + max_log_bytes(self._store.snapshot)

    def _after(self, below: int) -> int:
        """Return when the next one is due: alike on all nodes, so that their digests compare.

        The interval grows by doubling, so nodes whose last sizes differ still meet at some slots.
        """
        every = self._every
        while MIN_STRETCHED <= every < self._size() // SLOT_BYTES:
            every *= 2
        return below - below % every + every

    def _size(self) -> int:
        return (self._store.snapshot or NO_SNAPSHOT).size


class SnapshotFetching:
    """The snapshot that this node is fetching, if any.

    One is fetched at a time, piece by piece. Each piece is requested by its offset, so an
    interrupted transfer resumes where it stopped. Until the snapshot is on disk, the transfer can
    be given up; after that, nothing can fail.
    """

    def __init__(self, answering: PendingRequests, tasks: Tasks, taking: SnapshotTaking) -> None:
        self.now, self.known_below = 0.0, 0
        """The time, and the slot below which this node knows everything."""

        self._answering = answering
        self._tasks = tasks
        self._taking = taking
        self._task: Steps | None = None
        self._info = NO_SNAPSHOT
        """The snapshot that is being fetched."""

        self._sender, self._heard_at, self._wanted = "", 0.0, 0
        """Its sender, the time of the last piece, and the offset of the next one."""

        self._waits = self._is_installing = False
        """Whether the next piece is missing; whether all are there."""

        self._refused: deque[bytes] = deque(maxlen=MAX_REFUSED)
        """Descriptions of snapshots that cannot be read or restored."""

    def consider(self, sender: str, offer: Offer) -> None:
        """Begin to fetch an offered snapshot, or resume it, unless another one is being fetched.

        Several nodes may offer different snapshots at once. The first one is fetched as long as its
        pieces arrive. An unreadable or contradictory offer is refused.
        """
        if self._is_installing:
            self._ask(sender)  # request nothing, but let the sender keep the entries that follow
        stands_still = self._waits and self.now >= self._heard_at + STALL
        if (self._task and not stands_still) or offer.description in self._refused:
            return
        if self._task is not None and offer.description == self._info.description:
            self._heard_at = self.now
            self._ask(sender)
            return
        out = self._tasks.out
        try:
            info = _info_of_offer(offer)
        except MalformedError as error:
            self._refused.append(offer.description)
            out.notes.append(Note(f"refuses a snapshot of {sender}: {error}", error))
            return
        if self._task is not None:
            self._task.close()
        below = info.chosen_below
        out.notes.append(Note(f"fetches a snapshot of slots below {below} from {sender}"))
        self._info, self._sender = info, sender
        self._task = self._fetch(info)
        self._tasks.go_on(self._task)

    def add(self, sender: str, piece: Piece) -> None:
        """Write the next piece."""
        if self._waits and self._task and piece.chosen_below == self._info.chosen_below:
            self._sender = sender
            self._tasks.go_on(self._task, piece)

    def gives_way_to(self, own_below: int) -> bool:
        """Return whether this node may take its own snapshot now.

        If that would hold at least as much as the one being fetched, the latter is dropped.
        """
        if self._task is None:
            return True
        if not self._waits or self._info.chosen_below > own_below:
            return False
        self._task.close()
        self._task = None
        self._tasks.out.jobs.append(DropFetched())
        return True

    def _fetch(self, info: SnapshotInfo) -> Steps:
        restored: Restored[Any] | None = None
        try:
            self._wanted = (yield BeginFetch(info)) or 0
            while self._wanted < info.size:
                self._heard_at = self.now
                self._ask(self._sender)
                self._waits = True
                try:
                    piece = yield None
                finally:  # another snapshot may come instead
                    self._waits = False
                self._wanted = yield AddPiece(piece.offset, piece.data)
            if info.chosen_below > self.known_below:
                self._is_installing = True
                self._answering.hold()
                restored = yield from self._try_out(info)
        except REFUSALS:
            pass
        self._task = None
        out = self._tasks.out
        if restored is None:
            out.jobs.append(DropFetched())
        else:
            out.orders.append(Installed(info.chosen_below, info.configurations))
            self._answering.replica.take_on(restored)
            self._taking.count_from(info.chosen_below)
            text = f"has installed a snapshot of all slots below {info.chosen_below}"
            out.notes.append(Note(text))
        if self._is_installing:
            self._is_installing = False
            self._answering.release()

    def _try_out(self, info: SnapshotInfo) -> Generator[AnyJob, Any, Restored[Any] | None]:
        """Restore the snapshot beside the replica, and install it on the disk if that works.

        If it cannot be restored, it is never fetched again. The node keeps its promises and its log
        until the cause is fixed.
        """
        chunks = yield OpenFetched(CHUNK_BYTES)
        description = decode_description(info.description)
        try:
            restored: Restored[Any] = yield Restore(self._answering.replica, description, chunks)
        except REFUSALS:
            self._refused.append(info.description)
            raise
        if info.chosen_below <= self.known_below:
            return None
        yield InstallFetched()
        return restored

    def _ask(self, sender: str) -> None:
        self._tasks.out.parts.append((sender, Want(self._info.chosen_below, self._wanted)))


def info_of(description: Description, encoded: bytes = b"") -> SnapshotInfo:
    """Return what the store needs to know about a snapshot. `encoded` is its description."""
    return SnapshotInfo(
        description.chosen_below,
        description.configurations,
        description.size,
        description.state_digest,
        encoded or encode_description(description),
    )


def _info_of_offer(offer: Offer) -> SnapshotInfo:
    """Describe the offered snapshot. Raises `MalformedError`."""
    description = decode_description(offer.description)
    if (description.chosen_below, description.size) != (offer.chosen_below, offer.size):
        raise MalformedError("an offer that does not fit its description")
    return info_of(description, offer.description)
