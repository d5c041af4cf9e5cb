"""Catch-up: a lagging node receives what it missed, as log entries or as a snapshot.

Each node takes snapshots regularly so that it can trim its log: see `snapshot_taking`. It offers
its newest one to lagging peers, and fetches one itself if the entries that it lacks were trimmed.
An empty node gets a snapshot too, because today's code may no longer run the oldest entries.
"""

from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from typing import TYPE_CHECKING, Any

from paxos._engine.calls.requests import PendingRequests, command_bytes_of
from paxos._engine.events import AnyTask, Client, JobDone, Note, Outputs, Restore, StoreView
from paxos._engine.pacing.timeouts import stretched
from paxos._engine.storage.classic_copy import KeepClassicState, is_unsaved
from paxos._engine.storage.disk_procedures import REFUSALS, Procedures, Steps
from paxos._engine.storage.snapshot_taking import NO_SNAPSHOT, SnapshotTaking, info_of
from paxos._engine.storage.storage_upkeep import EndLoan, StorageUpkeep, is_partial
from paxos._wire.peers import Offer, Piece, SnapshotMessage, Want
from paxos._wire.rpc import AskForSnapshot, Declined, LogReply, Overloaded, SnapshotPart
from paxos.codec._decision import MalformedError
from paxos.errors import FaultError, MisuseError
from paxos.log.entries import Entry
from paxos.log.events import Installed
from paxos.log.messages import Decisions
from paxos.state_machine._calls.combined import own_machine
from paxos.state_machine._classes.application import StateMachine, name_of
from paxos.state_machine._disk.stored import adapt, durable_receipts, open_storage, prepare
from paxos.state_machine._errors import causes_of
from paxos.state_machine._once.recorded import recorded_of
from paxos.state_machine._once.switch import is_own_active
from paxos.state_machine._replica.replica import Replica, Restored, executor_of
from paxos.state_machine._replica.snapshots import CHUNK_BYTES, Description, decode_description
from paxos.state_machine._trust import Doubt
from paxos.store._disk_tasks import (
    AddPiece,
    BeginFetch,
    DiskTask,
    DropFetched,
    InstallFetched,
    OpenFetched,
    ReadEntries,
    ReadPiece,
    ReadSnapshot,
)
from paxos.store._snapshot_info import SnapshotInfo
from paxos.store._task_results import Chunks, Entries
from paxos.timing import Timing

if TYPE_CHECKING:
    from paxos.store._archive import Archive
    from paxos.store._log_store import LogStore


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

MAX_REFUSED = 64
"""How many unusable snapshots are remembered: one for each possible member."""

FIRST_RETRY_DELAY = 2.0
MAX_RETRY_DELAY = 300.0
"""Seconds until the next fetch, after memory was lacking or a copy has failed."""


STRANDED_LASTS = 5.0
"""Seconds for which a member counts as waiting for a snapshot. It asks with every heartbeat."""


class _LendSnapshot(DiskTask):
    """Reserve a snapshot for a peer. The result is None if there is none."""

    recipient: str
    slot: int
    now: float

    def __call__(self, archive: Archive) -> SnapshotInfo | None:
        if archive.store.snapshot is None:
            return None
        return archive.snapshot_for(self.recipient, self.slot, self.now)


def _restore(replica: Replica[Any], description: Description, chunks: Chunks) -> None:
    replica.restore(description, chunks)


def _apply(replica: Replica[Any], entries: Iterable[Entry[bytes]]) -> None:
    for entry in entries:
        replica.apply(replica.applied_below, entry)


def catch_up[M: StateMachine](
    replica: Replica[M],
    store: LogStore,
    chunks: Chunks | None,
    *,
    restore: Callable[[Replica[M], Description, Chunks], None] = _restore,
    apply: Callable[[Replica[M], Iterable[Entry[bytes]]], None] = _apply,
) -> None:
    """Replay a node's store into a new replica, starting with the snapshot in `chunks`.

    Only `restore` and `apply` call the machine, so that a world can choose their threads.
    Raises `FaultError` if the snapshot cannot be used, and the errors of `Replica.apply`.
    """
    if store.snapshot is not None and chunks is not None:
        try:
            restore(replica, decode_description(store.snapshot.description), chunks)
        except MisuseError as error:
            raise FaultError(f"the snapshot on the disk cannot be used: {error}") from error
        finally:
            chunks.close()
    adapt(replica.machine)
    if executor_of(replica).switch.blueprint is None:
        prepare(replica.machine)
    else:
        open_storage(replica.machine)
    while replica.applied_below < store.chosen_below:
        page = store.entries(replica.applied_below, REPLAY_BYTES)
        apply(replica, [proposal.value for proposal in page])
    replica.configurations = store.state.configurations  # no entry contains the first ones


class CatchUp:
    """Takes snapshots, sends lagging peers what they missed, and fetches what this node missed."""

    def __init__(
        self,
        requests: PendingRequests,
        out: Outputs,
        store: StoreView,
        *,
        every: int,
        piece_bytes: int,
    ) -> None:
        """Take a snapshot after `every` entries, and send snapshots in pieces of `piece_bytes`."""
        self.seeds_new_nodes = False
        """Whether an empty node gets a snapshot, even if the log has all entries."""

        self._trust = requests.trust
        self._has_begun_seed = False
        """Whether a first snapshot was begun for a new node. If it fails, the log is sent."""

        self._stranded: dict[str, float] = {}
        """The members that an outvoted node has refused a snapshot, and when each last asked."""

        self._store = store
        self._procedures = Procedures(out)
        is_on_disk = durable_receipts(requests.replica.machine) is not None
        storage = StorageUpkeep(requests, store.snapshot) if is_on_disk else None
        self.taking = SnapshotTaking(requests, self._procedures, store, every, storage)
        self._fetching = SnapshotFetching(requests, self._procedures, self.taking, store)
        self._requests = requests
        self._out = out
        self._piece_bytes = piece_bytes
        self._reading_for: dict[str, float] = {}
        """For each peer with a read of missed entries in progress: when the read began."""

        self._large_pages: dict[str, tuple[int, float]] = {}
        """For each peer whose latest page was large: its first slot, and when it was read."""

        self._backup_below = -1
        """The number of applied slots when the last snapshot for a client's backup was started.

        It is -1 if there was none, or once it has been read or its failure has been reported.
        """

    def begin_snapshot(
        self, node_id: str = "", now: float = 0.0, *, is_whole: bool = False
    ) -> None:
        """Take a snapshot, unless one is being taken or a more recent one is being fetched.

        With a `node_id`, writing waits for that member's turn.
        """
        if not self._trust.may.snapshot or self._awaits_tree():
            return
        own_below = self._requests.replica.applied_below
        if self.taking.in_progress:
            self.taking.resume()
        elif self._fetching.yields_to(own_below):
            self.taking.begin(node_id, now, is_whole=is_whole)

    def _awaits_tree(self) -> bool:
        """Whether a snapshot would end a conversion in one long step, or could not be loaded."""
        replica = self._requests.replica
        switch = executor_of(replica).switch
        is_classic = is_own_active(replica.machine) and recorded_of(replica.machine) is None
        return switch.is_converting or (is_classic and bool(switch.why_no_replay))

    def begin_read(self, steps: Iterator[None]) -> bool:
        """Take these steps in place of a snapshot. Return False if one is in the way."""
        own_below = self._requests.replica.applied_below
        if self.taking.in_progress or not self._fetching.yields_to(own_below):
            return False
        self.taking.begin_read(steps)
        return True

    def read_for(self, recipient: str, slot: int, now: float) -> None:
        """Send a peer the entries from this slot on, unless a read for it is in progress."""
        first, read_at = self._large_pages.get(recipient, (-1, now))
        is_repeat = slot == first and now < read_at + REREAD_DELAY
        if recipient not in self._reading_for and not is_repeat:
            self._large_pages.pop(recipient, None)
            self._procedures.step(self._send_missed(recipient, slot, now))

    def unfit_leaders(self, now: float) -> list[str]:
        """Return who must not lead, if a member waits for a snapshot that this node withholds.

        A follower asks only its leader for what it has missed.
        """
        if self._trust.may.send_snapshot:
            return []
        stranded = self._recently_stranded(now)
        return [*stranded, *self._trust.distrusted] if stranded else []

    def read_delay(self, now: float) -> float:
        """Return how long the oldest read of missed entries has waited for the disk, in seconds."""
        return now - min(self._reading_for.values(), default=now)

    def allow_for(self, timing: Timing) -> None:
        """Wait longer for each piece of a snapshot, if `window` was raised."""
        self._fetching.stall_timeout = stretched(STALL_TIMEOUT, timing)

    def receive(self, sender: str, part: SnapshotMessage, known_below: int, now: float) -> None:
        """Handle a snapshot message from a peer.

        This node already knows all slots below `known_below`.
        """
        self._fetching.now = now
        self._fetching.known_below = known_below
        match part:
            case Want(chosen_below, offset):
                self._procedures.step(self._send_piece(sender, chosen_below, offset, now))
            case Offer(chosen_below) if chosen_below > known_below and not self._trust.may.install:
                reason = "it has differed from a member, and can only catch up by losing its state"
                self._trust.set(Doubt.STRANDED, reason)
            case Offer(chosen_below) if chosen_below > known_below:
                # This node's own snapshot must finish first, so stop waiting for its turn.
                self.taking.resume()
                if not self.taking.in_progress:
                    self._fetching.consider(sender, part)
            case Offer():
                pass
            case Piece():
                self._fetching.add(sender, part)

    def task_done(self, done: JobDone, known_below: int, now: float) -> None:
        """Handle the result of a task. Raises errors that must stop the node."""
        self._fetching.now = now
        self._fetching.known_below = known_below
        self._procedures.task_done(done)

    def read_for_client(self, client: Client, call: AskForSnapshot, now: float) -> None:
        """Send a client a part of a snapshot. Take one first if the newest one is too old."""
        self._procedures.step(self._send_part(client, call, now))

    def _send_missed(self, recipient: str, slot: int, now: float) -> Steps:
        """Send a node the entries that it has missed, or offer it a snapshot."""
        if slot == 0 and self._needs_first_snapshot(recipient):
            self.begin_snapshot()
            self._has_begun_seed = self.taking.in_progress
        needs_snapshot = (slot == 0 and self._must_seed(recipient)) or self._is_replaced(slot)
        task = _LendSnapshot if needs_snapshot else ReadEntries
        self._reading_for[recipient] = now
        try:
            found: Entries | SnapshotInfo | None = yield task(recipient, slot, now)
        finally:
            self._reading_for.pop(recipient, None)
        if not isinstance(found, Entries):
            self._offer(recipient, slot, found, now)
        elif found.proposals:
            page = Decisions(found.slot, found.proposals, found.chosen_below)
            self._out.parts.append((recipient, page))
            page_bytes = sum(command_bytes_of(proposal.value) for proposal in page.proposals)
            if page_bytes > LARGE_PAGE_BYTES:
                self._large_pages[recipient] = slot, now

    def _is_replaced(self, slot: int) -> bool:
        """Whether a sealed state covers this slot. The peer's class may be edited by now."""
        machine = self._requests.replica.machine
        recorded = recorded_of(machine)
        conversion = None if recorded is None else recorded.conversion
        if conversion is None or not conversion.is_sealed or slot > conversion.slot:
            return False
        return self._trust.may.send_snapshot and not is_unsaved(machine, self._store)

    def _needs_first_snapshot(self, recipient: str) -> bool:
        """Whether to take a snapshot for a new node, whose class may lack the older versions."""
        if not self.seeds_new_nodes or self._has_begun_seed or not self._trust.may.send_snapshot:
            return False
        if self._store.snapshot is not None or self.taking.storage is not None:
            return False
        has_old_versions = own_machine(self._requests.replica.machine).active_version > 1
        return has_old_versions and not self._is_member(recipient)

    def _must_seed(self, recipient: str) -> bool:
        """Whether an empty node needs a snapshot: this node does not replay the oldest entries."""
        if not self.seeds_new_nodes:
            return False
        storage = self.taking.storage
        if storage is None or not storage.is_active:
            is_coming = self._has_begun_seed and self.taking.in_progress
            return self._store.snapshot is not None or is_coming
        if storage.has_failed_copy:  # a cluster whose disks are full must be able to grow
            return False
        if self._store.snapshot is not None:
            return True
        # An initial member that is a moment late is not worth a copy.
        return storage.receipts.applied > 0 and not self._is_member(recipient)

    def _is_member(self, node_id: str) -> bool:
        steps = self._requests.replica.configurations.steps
        return any(configuration.quorums.is_member(node_id) for _, configuration in steps)

    def _offer(self, recipient: str, slot: int, lent: SnapshotInfo | None, now: float) -> None:
        """Offer a snapshot that covers this slot, or take one for when the peer asks again."""
        storage = self.taking.storage
        if not self._trust.may.send_snapshot:
            self._out.jobs.append(EndLoan(recipient))
            self._record_stranded(recipient, now)
        elif lent is None or lent.chosen_below <= slot or (storage and is_partial(lent)):
            self._out.jobs.append(EndLoan(recipient))
            if storage and storage.may_copy:
                self.begin_snapshot(is_whole=True)
        else:
            offer = Offer(lent.chosen_below, lent.size, lent.description)
            self._out.parts.append((recipient, offer))

    def _recently_stranded(self, now: float) -> dict[str, float]:
        return {name: at for name, at in self._stranded.items() if now < at + STRANDED_LASTS}

    def _record_stranded(self, node_id: str, now: float) -> None:
        if not self._is_member(node_id):  # it asks all members
            return
        self._stranded = self._recently_stranded(now)
        if node_id not in self._stranded:
            text = (
                f"sends {node_id} no snapshot, because a quorum has outvoted its state. Start the "
                f"other members. If they are lost, run `paxos repair` for {node_id}, from this node"
            )
            self._out.notes.append(Note(text, FaultError(text)))
        self._stranded[node_id] = now

    def _send_piece(self, recipient: str, chosen_below: int, offset: int, now: float) -> Steps:
        data = yield ReadPiece(recipient, chosen_below, offset, self._piece_bytes, now)
        if data and self._trust.may.send_snapshot:
            self._out.parts.append((recipient, Piece(chosen_below, offset, data)))

    def _is_snapshot_coming(self, below: int) -> bool:
        is_behind = self._requests.replica.applied_below < below
        return self.taking.in_progress or is_behind or self._awaits_tree()

    def _send_part(self, client: Client, call: AskForSnapshot, now: float) -> Steps:
        reader = f"client {call.reader}"  # node IDs contain no spaces
        stored: tuple[SnapshotInfo, bytes] | None = yield ReadSnapshot(
            reader, call.below, call.offset, self._piece_bytes, now
        )
        storage = self.taking.storage
        if storage and stored is not None and is_partial(stored[0]):
            self._out.jobs.append(EndLoan(reader))
            stored = None
        reply: LogReply
        if stored is not None:
            info, data = stored
            self._backup_below = -1  # if this one is replaced or deleted later, that is no failure
            machine_name = name_of(self._requests.replica.machine)
            reply = SnapshotPart(call.number, machine_name, info.description, data)
        elif self._is_snapshot_coming(call.below):
            self.taking.resume()
            reply = Overloaded(call.number)  # so that the client retries
        elif self._backup_below >= call.below:
            # A recent enough snapshot was started, but it is neither stored nor in progress.
            self._backup_below = -1
            reply = Declined(call.number, "the node could not take a snapshot: see its log")
        elif storage and not storage.may_copy:
            reply = Overloaded(call.number)
        else:
            self._backup_below = self._requests.replica.applied_below
            self.begin_snapshot(is_whole=True)
            reply = Overloaded(call.number)  # a retry will find the new snapshot
        self._out.replies.append((client, reply))


class SnapshotFetching:
    """The snapshot that this node is fetching, if any.

    One snapshot is fetched at a time. Each piece is requested by its offset, so an interrupted
    transfer resumes where it stopped. The transfer can be abandoned until the snapshot is on disk.
    After that, nothing can fail.
    """

    def __init__(
        self,
        requests: PendingRequests,
        procedures: Procedures,
        taking: SnapshotTaking,
        store: StoreView,
    ) -> None:
        self.now = 0.0
        self.known_below = 0
        """The current time, and the first slot whose entry this node does not know."""

        self.stall_timeout = STALL_TIMEOUT
        self._requests = requests
        self._procedures = procedures
        self._taking = taking
        self._store = store
        self._procedure: Steps | None = None
        self._info = NO_SNAPSHOT
        """The snapshot that is being fetched."""

        self._sender = ""
        self._last_piece_at = 0.0
        self._next_offset = 0
        """The snapshot's sender, when its last piece arrived, and the offset of the next piece."""

        self._waits = False
        self._is_installing = False
        """Whether the procedure is waiting for a piece, and whether it has received all of them."""

        self._refused: deque[bytes] = deque(maxlen=MAX_REFUSED)
        """Descriptions of snapshots that cannot be read or restored."""

        self._retry_at = 0.0
        self._retry_delay = FIRST_RETRY_DELAY

    def _is_useful(self, info: SnapshotInfo) -> bool:
        """Whether this node would still install a peer's snapshot."""
        return info.chosen_below > self.known_below and self._requests.trust.may.install

    def _back_off(self) -> None:
        self._retry_at = self.now + self._retry_delay
        self._retry_delay = min(2 * self._retry_delay, MAX_RETRY_DELAY)

    def consider(self, sender: str, offer: Offer) -> None:
        """Start or resume fetching an offered snapshot, unless another one is being fetched.

        Several nodes may offer different snapshots concurrently. The first one wins as long as its
        pieces keep arriving. An unreadable or inconsistent offer is refused.
        """
        if self._is_installing:
            # This requests nothing, but lets the sender keep the entries that follow.
            self._request_piece(sender)
        if self._procedure and self._taking.storage and sender != self._sender:
            # An empty request keeps the offer alive, so the sender need not copy its storage again.
            self._procedures.out.parts.append((sender, Want(offer.chosen_below, offer.size)))
        if self.now < self._retry_at:
            return
        is_stalled = self._waits and self.now >= self._last_piece_at + self.stall_timeout
        if (self._procedure and not is_stalled) or offer.description in self._refused:
            return
        if self._procedure is not None and offer.description == self._info.description:
            # The stalled snapshot is offered again, so resume it from this sender.
            self._last_piece_at = self.now
            self._request_piece(sender)
            return
        out = self._procedures.out
        try:
            info = _info_of_offer(offer)
        except MalformedError as error:
            self._refused.append(offer.description)
            out.notes.append(Note(f"refuses a snapshot of {sender}: {error}", error))
            return
        if self._procedure is not None:
            self._procedure.close()
        below = info.chosen_below
        out.notes.append(Note(f"is fetching a snapshot of slots below {below} from {sender}"))
        self._info = info
        self._sender = sender
        self._procedure = self._fetch(info)
        self._procedures.step(self._procedure)

    def add(self, sender: str, piece: Piece) -> None:
        """Write the next piece."""
        if self._waits and self._procedure and piece.chosen_below == self._info.chosen_below:
            self._sender = sender
            self._procedures.step(self._procedure, piece)

    def yields_to(self, own_below: int) -> bool:
        """Return whether this node may take its own snapshot now.

        If its own would cover at least as many slots, the fetch is abandoned.
        """
        if self._procedure is None:
            return True
        if not self._waits or self._info.chosen_below > own_below:
            return False
        self._procedure.close()
        self._procedure = None
        self._procedures.out.jobs.append(DropFetched())
        return True

    def _fetch(self, info: SnapshotInfo) -> Steps:
        restored: Restored[Any] | None = None
        try:
            offset = yield BeginFetch(info)
            self._next_offset = offset or 0  # None means from the start
            while self._next_offset < info.size:
                self._last_piece_at = self.now
                self._request_piece(self._sender)
                self._waits = True
                try:
                    piece = yield None  # from `add`
                finally:  # another snapshot may replace this one
                    self._waits = False
                self._next_offset = yield AddPiece(piece.offset, piece.data)
            if self._is_useful(info):
                self._is_installing = True
                self._requests.hold()
                restored = yield from self._restore_and_install(info)
        except REFUSALS:
            pass  # `Procedures.task_done` has logged it, and the snapshot is dropped below
        self._procedure = None
        out = self._procedures.out
        if restored is None:
            out.jobs.append(DropFetched())
        else:
            out.orders.append(Installed(info.chosen_below, info.configurations))
            self._requests.replica.install(restored)
            if self._taking.storage:
                self._taking.storage.record_fetched()
            self._taking.count_from(info.chosen_below)
            text = f"has installed a snapshot of all slots below {info.chosen_below}"
            out.notes.append(Note(text))
        if self._is_installing:
            self._is_installing = False
            self._requests.release()

    def _restore_and_install(
        self, info: SnapshotInfo
    ) -> Generator[AnyTask, Any, Restored[Any] | None]:
        """Restore the snapshot into a new machine, and install it on disk if that succeeds.

        A snapshot that cannot be restored is fetched again only if memory was lacking. The node
        keeps its promises and its log until the cause is fixed.
        """
        chunks = yield OpenFetched(CHUNK_BYTES)
        description = decode_description(info.description)
        try:
            restored: Restored[Any] = yield Restore(self._requests.replica, description, chunks)
        except REFUSALS as error:
            if any(isinstance(cause, MemoryError) for cause in causes_of(error)):
                self._back_off()
            else:
                self._refused.append(info.description)
            raise
        if self._requests.replica.applied_below and is_unsaved(restored.machine, self._store):
            try:
                yield KeepClassicState(with_database=True)
            except REFUSALS:
                self._back_off()
                raise
        self._retry_delay = FIRST_RETRY_DELAY
        if not self._is_useful(info):
            return None  # this node has learned those slots, or of a difference, in the meantime
        yield InstallFetched()
        return restored

    def _request_piece(self, sender: str) -> None:
        self._procedures.out.parts.append(
            (sender, Want(self._info.chosen_below, self._next_offset))
        )


def _info_of_offer(offer: Offer) -> SnapshotInfo:
    """Describe the offered snapshot. Raises `MalformedError`."""
    description = decode_description(offer.description)
    matches = (description.chosen_below, description.size) == (offer.chosen_below, offer.size)
    if not matches or description.is_partial:
        raise MalformedError("the offer does not match its description")
    return info_of(description, offer.description)
