"""Catch-up: a lagging node receives what it missed, as log entries or as a snapshot.

Each node takes snapshots regularly so that it can trim its log. It offers its newest snapshot to
lagging peers, and fetches one itself if the entries that it lacks have been trimmed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar

from paxos._compat import get_hook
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
from paxos.log.entries import NO_CONFIGURATIONS, Commands, Entry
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
)
from paxos.store.snapshot_info import SnapshotInfo, max_log_bytes

if TYPE_CHECKING:
    from paxos.store.log_store import LogStore

M = TypeVar("M", bound=StateMachine)

REPLAY_BYTES = 4 << 20
"""The number of bytes of entries to read at a time during recovery."""

STALL_TIMEOUT = 1.0
"""Seconds without a piece before a snapshot is requested again, perhaps from another node.

A piece takes a fraction of that, and nodes repeat their offers.
"""

LARGE_PAGE_BYTES = 256 << 10
REREAD_DELAY = 0.25
"""Seconds before a large page of entries is read again for the same peer.

A peer repeats its request with every heartbeat, although the page may still be on a slow link.
"""

SLOT_BYTES = 1024
"""Snapshots are spaced so that they write at most this many bytes per slot."""

MIN_STRETCHED = 10_000
"""Snapshot intervals below this default are never lengthened, because the user chose them."""

TURN_BYTES = 4 << 20
TURN = 0.25
"""Members take turns writing a snapshot. A turn lasts `TURN` seconds per `TURN_BYTES`."""

NO_SNAPSHOT = SnapshotInfo(0, NO_CONFIGURATIONS, 0, b"")

MAX_REFUSED = 64
"""How many unusable snapshots are remembered: one for each possible member."""


Steps: TypeAlias = Generator[AnyJob | None, Any, None]
"""A task as a generator: it yields a job to receive its result, or yields None to wait."""

REFUSALS = (JobRefusedError, SnapshotError, MalformedError)
"""Errors that abort a task without stopping the node."""


def catch_up(replica: Replica[M], store: LogStore, chunks: Chunks | None) -> None:
    """Replay a node's store into a new replica, starting with the snapshot in `chunks`.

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
    """Submits jobs to the disk, and resumes the tasks that wait for their results."""

    def __init__(self, out: Outbox) -> None:
        self.out = out
        self._waiting: dict[int, tuple[AnyJob, Steps]] = {}
        """The tasks, by the ID of the job that they wait for."""

    def step(self, task: Steps, given: object = None, error: Exception | None = None) -> None:
        """Resume a task with the result or error that it was waiting for."""
        try:
            job = task.send(given) if error is None else task.throw(error)
        except (StopIteration, *REFUSALS):
            return
        if job is not None:
            self._waiting[id(job)] = job, task
            self.out.jobs.append(job)

    def job_done(self, done: JobDone) -> None:
        """Resume the task that submitted this job. Raises errors that must stop the node."""
        if done.error is not None:
            if not isinstance(done.error, REFUSALS):
                raise done.error
            self.out.notes.append(Note(f"failed a background job: {done.error}", done.error))
        if id(done.job) in self._waiting:
            _, task = self._waiting.pop(id(done.job))
            self.step(task, done.result, done.error)


class CatchUp:
    """Takes snapshots, sends lagging peers what they missed, and fetches what this node missed."""

    def __init__(
        self,
        requests: PendingRequests,
        out: Outbox,
        store: StoreView,
        *,
        every: int,
        piece_bytes: int,
    ) -> None:
        """Take a snapshot after `every` entries, and send snapshots in pieces of `piece_bytes`."""
        self._tasks = Tasks(out)
        self.taking = SnapshotTaking(requests, self._tasks, store, every)
        self._fetching = SnapshotFetching(requests, self._tasks, self.taking)
        self._requests = requests
        self._out = out
        self._piece_bytes = piece_bytes
        self._reading_for: set[str] = set()
        """The peers for which a read of missed entries is in progress."""

        self._large_pages: dict[str, tuple[int, float]] = {}
        """For each peer whose latest page was large: its first slot, and when it was read."""

        self._started_at = -1
        """The number of applied slots when the last snapshot for a client's backup was started."""

    def begin_snapshot(self, node_id: str = "", now: float = 0.0) -> None:
        """Take a snapshot, unless one is being taken or a more recent one is being fetched.

        With a `node_id`, writing waits for that member's turn.
        """
        own_below = self._requests.replica.applied_below
        if self.taking.in_progress:
            self.taking.resume()
        elif self._fetching.yields_to(own_below):
            self.taking.begin(node_id, now)

    def read_for(self, recipient: str, slot: int, now: float) -> None:
        """Send a peer the entries from this slot on, unless a read for it is in progress."""
        first, read_at = self._large_pages.get(recipient, (-1, now))
        is_repeat = slot == first and now < read_at + REREAD_DELAY
        if recipient not in self._reading_for and not is_repeat:
            self._large_pages.pop(recipient, None)
            self._tasks.step(self._send_missed(recipient, slot, now))

    def receive(self, sender: str, part: Part, known_below: int, now: float) -> None:
        """Handle a snapshot message from a peer.

        This node already knows all slots below `known_below`.
        """
        self._fetching.now = now
        self._fetching.known_below = known_below
        match part:
            case Want(chosen_below, offset):
                self._tasks.step(self._send_piece(sender, chosen_below, offset, now))
            case Offer(chosen_below) if chosen_below > known_below:
                self.taking.resume()
                if not self.taking.in_progress:
                    self._fetching.consider(sender, part)
            case Offer():
                pass
            case Piece():
                self._fetching.add(sender, part)

    def job_done(self, done: JobDone, known_below: int, now: float) -> None:
        """Handle the result of a job. Raises errors that must stop the node."""
        self._fetching.now = now
        self._fetching.known_below = known_below
        self._tasks.job_done(done)

    def read_for_client(self, client: Client, call: AskForSnapshot, now: float) -> None:
        """Send a client a part of a snapshot. Take one first if the newest one is too old."""
        self._tasks.step(self._send_part(client, call, now))

    def _send_missed(self, recipient: str, slot: int, now: float) -> Steps:
        """Send a node the entries that it has missed, or offer it a snapshot."""
        self._reading_for.add(recipient)
        try:
            found: Entries | SnapshotInfo = yield ReadEntries(recipient, slot, now)
        finally:
            self._reading_for.discard(recipient)
        if not isinstance(found, Entries):
            offer = Offer(found.chosen_below, found.size, found.description)
            self._out.parts.append((recipient, offer))
        elif found.proposals:
            page = Decisions(found.slot, found.proposals, found.chosen_below)
            self._out.parts.append((recipient, page))
            if sum(_size_of(proposal.value) for proposal in page.proposals) > LARGE_PAGE_BYTES:
                self._large_pages[recipient] = slot, now

    def _send_piece(self, recipient: str, chosen_below: int, offset: int, now: float) -> Steps:
        data = yield ReadPiece(recipient, chosen_below, offset, self._piece_bytes, now)
        if data:
            self._out.parts.append((recipient, Piece(chosen_below, offset, data)))

    def _send_part(self, client: Client, call: AskForSnapshot, now: float) -> Steps:
        reader = f"client {call.reader}"  # node IDs contain no spaces
        found: tuple[SnapshotInfo, bytes] | None = yield ReadSnapshot(
            reader, call.below, call.offset, self._piece_bytes, now
        )
        reply: LogReply
        if found is not None:
            info, data = found
            machine_name = name_of(self._requests.replica.machine)
            reply = SnapshotPart(call.number, machine_name, info.description, data)
        elif self.taking.in_progress or self._requests.replica.applied_below < call.below:
            self.taking.resume()
            reply = Overloaded(call.number)  # so that the client retries
        elif self._started_at >= call.below:
            self._started_at = -1
            reply = Declined(call.number, "the node could not take a snapshot: see its log")
        else:
            self._started_at = self._requests.replica.applied_below
            self.begin_snapshot()
            reply = Overloaded(call.number)
        self._out.replies.append((client, reply))


class SnapshotTaking:
    """The snapshot that this node is taking, if any, and when the next one is due."""

    def __init__(
        self, requests: PendingRequests, tasks: Tasks, store: StoreView, every: int
    ) -> None:
        """Take a snapshot after `every` entries, or sooner if they outgrow the last snapshot."""
        self._requests = requests
        self._tasks = tasks
        self._store = store
        self._every = every
        self.due_at = self._after(store.snapshot.chosen_below if store.snapshot else 0)
        """The number of applied slots at which the next snapshot is due.

        A full disk does not lower it, because constant retries would only fill the disk again.
        """

        self.due_at_bytes = max_log_bytes(store.snapshot)
        """The size of the log, in bytes, at which the next snapshot is due."""

        self.is_gathering = False
        """Whether the replica is paused until all chunks are in memory. If so, call `gather`."""

        self.is_written = False
        """Whether all chunks are on disk. If so, call `finish`."""

        self.resume_at = NEVER
        """When this node's turn to write the snapshot starts. Call `resume` at that time."""

        self._task: Steps | None = None

    @property
    def in_progress(self) -> bool:
        """Whether a snapshot is being taken."""
        return self._task is not None

    def begin(self, node_id: str = "", now: float = 0.0) -> None:
        """Capture the current state, and write it when it is this member's turn.

        All members capture the same slot, so that their digests can be compared. They take turns
        encoding and writing it, so that the rest can still form a quorum at full speed.
        """
        replica = self._requests.replica
        replica.finish_entry()  # here, so that a failing command is not taken for a failed snapshot
        self.count_from(replica.applied_below)
        turn = (self._size() // TURN_BYTES) * TURN
        if turn and replica.snapshot_is_stable:
            members = replica.configurations.newest.members
            earlier = [member for member in members if member.node_id < node_id]
            if earlier:
                self.resume_at = now + turn * len(earlier)
        self._task = self._take()
        self._tasks.step(self._task)

    def resume(self) -> None:
        """Stop waiting for this node's turn."""
        if self.resume_at < NEVER:
            self.resume_at = NEVER
            self.gather()

    def gather(self) -> None:
        """Read the next chunk into memory. After the last one, the replica resumes."""
        if self._task is not None:
            self._tasks.step(self._task)

    def finish(self, state: LogState[bytes], now: float) -> None:
        """Install the snapshot. `state` must not be older than any state that is being saved.

        Otherwise the store would write old votes again, and treat them as the newest.
        """
        self.is_written = False
        if self._task is not None:
            self._tasks.step(self._task, (state, now))

    def _take(self) -> Steps:
        out = self._tasks.out
        replica = self._requests.replica
        stream = None
        has_started = False
        try:
            with self._keep_log_on_error():
                stream = replica.snapshot()
            chunks = self._chunks(stream)
            if not replica.snapshot_is_stable:
                gathered = yield from self._gather(chunks)
                chunks = iter(gathered)
            if self.resume_at < NEVER:
                yield None  # until `resume`
            has_started = True
            yield BeginSnapshot()
            for chunk in chunks:
                yield AddChunk(chunk)
            self.is_written = True
            state, now = yield None  # from `finish`
            yield FinishSnapshot(info_of(stream.description), state, now)
            below = stream.description.chosen_below
            self.due_at = self._after(below)  # its size is known now
            out.notes.append(Note(f"has a snapshot of all slots below {below}"))
        except REFUSALS:  # it is tried again when the next one is due
            self._release()
            if has_started:
                out.jobs.append(DropSnapshot())
        self._task = None
        self.resume_at = NEVER
        if stream is not None:
            stream.close()

    def _gather(self, chunks: Iterator[bytes]) -> Generator[None, None, list[bytes]]:
        """Pause the replica and read all chunks into memory, one per step of the node."""
        gathered: list[bytes] = []
        self.is_gathering = True
        self._requests.hold()
        yield
        for chunk in chunks:
            gathered.append(chunk)
            yield
        self._release()
        return gathered

    def _release(self) -> None:
        if self.is_gathering:
            self.is_gathering = False
            self._requests.release()

    def _chunks(self, stream: SnapshotStream) -> Iterator[bytes]:
        with self._keep_log_on_error():
            yield from stream

    @contextmanager
    def _keep_log_on_error(self) -> Generator[None]:
        """Keep the log if the machine cannot take a snapshot: it may be the only full copy."""
        try:
            yield
        except MachineError as error:
            text = f"keeps its whole log because it cannot take a snapshot: {error}"
            self._tasks.out.notes.append(Note(text, error))
            raise JobRefusedError(str(error)) from error

    def count_from(self, below: int) -> None:
        """Schedule the next snapshot, after one at `below` was taken or fetched."""
        self.due_at = self._after(below)
        self.due_at_bytes = self._store.log_bytes + max_log_bytes(self._store.snapshot)

    def _after(self, below: int) -> int:
        """Return the slot of the next snapshot, aligned so that nodes can compare digests.

        The interval grows by doubling, so nodes with different snapshot sizes still share some
        slots.
        """
        every = self._every
        while MIN_STRETCHED <= every < self._size() // SLOT_BYTES:
            every *= 2
        return below - below % every + every

    def _size(self) -> int:
        return (self._store.snapshot or NO_SNAPSHOT).size


class SnapshotFetching:
    """The snapshot that this node is fetching, if any.

    One snapshot is fetched at a time. Each piece is requested by its offset, so an interrupted
    transfer resumes where it stopped. The transfer can be abandoned until the snapshot is on disk.
    After that, nothing can fail.
    """

    def __init__(self, requests: PendingRequests, tasks: Tasks, taking: SnapshotTaking) -> None:
        self.now = 0.0
        self.known_below = 0
        """The current time, and the first slot whose entry this node does not know."""

        self._requests = requests
        self._tasks = tasks
        self._taking = taking
        self._task: Steps | None = None
        self._info = NO_SNAPSHOT
        """The snapshot that is being fetched."""

        self._sender = ""
        self._last_piece_at = 0.0
        self._wanted = 0
        """The snapshot's sender, when its last piece arrived, and the offset of the next piece."""

        self._waits = False
        self._is_installing = False
        """Whether the task is waiting for a piece, and whether it has received all of them."""

        self._refused: deque[bytes] = deque(maxlen=MAX_REFUSED)
        """Descriptions of snapshots that cannot be read or restored."""

    def consider(self, sender: str, offer: Offer) -> None:
        """Start or resume fetching an offered snapshot, unless another one is being fetched.

        Several nodes may offer different snapshots concurrently. The first one wins as long as its
        pieces keep arriving. An unreadable or inconsistent offer is refused.
        """
        if self._is_installing:
            # This requests nothing, but lets the sender keep the entries that follow.
            self._request_piece(sender)
        is_stalled = self._waits and self.now >= self._last_piece_at + STALL_TIMEOUT
        if (self._task and not is_stalled) or offer.description in self._refused:
            return
        if self._task is not None and offer.description == self._info.description:
            self._last_piece_at = self.now
            self._request_piece(sender)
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
        out.notes.append(Note(f"is fetching a snapshot of slots below {below} from {sender}"))
        self._info = info
        self._sender = sender
        self._task = self._fetch(info)
        self._tasks.step(self._task)

    def add(self, sender: str, piece: Piece) -> None:
        """Write the next piece."""
        if self._waits and self._task and piece.chosen_below == self._info.chosen_below:
            self._sender = sender
            self._tasks.step(self._task, piece)

    def yields_to(self, own_below: int) -> bool:
        """Return whether this node may take its own snapshot now.

        If its own would cover at least as many slots, the fetch is abandoned.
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
            offset = yield BeginFetch(info)
            self._wanted = offset or 0
            while self._wanted < info.size:
                self._last_piece_at = self.now
                self._request_piece(self._sender)
                self._waits = True
                try:
                    piece = yield None
                finally:  # another snapshot may replace this one
                    self._waits = False
                self._wanted = yield AddPiece(piece.offset, piece.data)
            if info.chosen_below > self.known_below:
                self._is_installing = True
                self._requests.hold()
                restored = yield from self._restore_and_install(info)
        except REFUSALS:
            pass
        self._task = None
        out = self._tasks.out
        if restored is None:
            out.jobs.append(DropFetched())
        else:
            out.orders.append(Installed(info.chosen_below, info.configurations))
            get_hook(self._requests.replica, "install")(restored)
            self._taking.count_from(info.chosen_below)
            text = f"has installed a snapshot of all slots below {info.chosen_below}"
            out.notes.append(Note(text))
        if self._is_installing:
            self._is_installing = False
            self._requests.release()

    def _restore_and_install(
        self, info: SnapshotInfo
    ) -> Generator[AnyJob, Any, Restored[Any] | None]:
        """Restore the snapshot into a new machine, and install it on disk if that succeeds.

        A snapshot that cannot be restored is never fetched again. The node keeps its promises and
        its log until the cause is fixed.
        """
        chunks = yield OpenFetched(CHUNK_BYTES)
        description = decode_description(info.description)
        try:
            restored: Restored[Any] = yield Restore(self._requests.replica, description, chunks)
        except REFUSALS:
            self._refused.append(info.description)
            raise
        if info.chosen_below <= self.known_below:
            return None
        yield InstallFetched()
        return restored

    def _request_piece(self, sender: str) -> None:
        self._tasks.out.parts.append((sender, Want(self._info.chosen_below, self._wanted)))


def _size_of(entry: Entry[bytes]) -> int:
    return sum(map(len, entry.commands)) if isinstance(entry, Commands) else 0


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
        raise MalformedError("the offer does not match its description")
    return info_of(description, offer.description)
