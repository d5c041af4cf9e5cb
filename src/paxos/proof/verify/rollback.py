"""Model-checks stale data directory detection under copies, writes, restarts and reports.

    found = explore_rollback(RollbackBounds(copies=2, writes=2, restarts=1))
    found.states, found.way

The model drives the real `PeerDisks`. A copy runs alongside its original, and any directory may
stay silent forever, which covers the case in which a copy replaces the original. A restart or a
copy starts with the current records or, as after a kill, with the last saved ones.

A *run* is one lifetime of a node's process, and a directory *retires* when it learns that it is
stale and stops voting. The model knows which run wrote every batch, and checks two properties:

1. An original is never refused by another original, and never retires, unless a copy of it has
   voted in this cluster. A copy has voted if it synced a batch and a member accepted its report of
   that batch. A copy counts as a member if it has not retired and has every batch that the original
   has recorded for its node, because it is then indistinguishable from the real member.
2. A stale directory is refused by every peer that has recorded a batch that it lacks. If that peer
   counts as a member, the directory retires, and stays retired after a restart.
"""

from collections.abc import Iterator
from functools import cache
from itertools import permutations
from typing import Any, NamedTuple, TypeAlias

from paxos._engine.cluster.rollback_detection import PeerDisks
from paxos._wire.protocol import refusal_for
from paxos.codec._decision import MalformedError
from paxos.immutable import Immutable
from paxos.proof.verify.memory import Numbered, Walk, WalkResult

Batches: TypeAlias = tuple[int, ...]
"""For each batch in a data directory, the number of the run that wrote it."""


class RollbackBounds(Immutable):
    """Limits on the events, summed over all directories."""

    copies: int = 2
    writes: int = 2
    restarts: int = 1
    nodes: str = "ABC"


class Knowledge(NamedTuple):
    """A node's records about its peers, either in memory or on disk."""

    note: bytes
    recorded: tuple[Batches, ...]
    """The batches that the node should have recorded for each peer."""

    is_retired: bool = False


class DataDir(NamedTuple):
    """A data directory, and the state of the process that runs from it."""

    name: str
    node: int
    run: int
    began: int
    batches: Batches
    memory: Knowledge
    saved: Knowledge


class RollbackState(NamedTuple):
    """The data directories, and the number of writes and restarts that are still allowed."""

    directories: tuple[int, ...]
    """The index of each directory's state, originals first. Indexes are faster to compare."""

    writes: int
    restarts: int
    active: int = 1
    """How many nodes may write, restart or be copied. Nodes are interchangeable, so they take their
    first such step in the order of their names.
    """


def _recorded_after_report(sender: DataDir, recorded: Batches) -> Batches:
    """Return what a peer records: all up to the last batch of a run that it has heard from."""
    heard = {sender.run}
    if recorded:
        heard.add(recorded[-1])
    end = 0
    for number, run in enumerate(sender.batches, 1):
        if run in heard:
            end = number
    return sender.batches[:end]


class RollbackModel:
    """A model of the data directories, which generates their possible events."""

    def __init__(self, bounds: RollbackBounds, detector: type[PeerDisks]) -> None:
        """Create a model of `detector`, which is the real class or a mutant."""
        self._bounds = bounds
        self._detector = detector
        self._runs = bounds.restarts + 1
        """How many run numbers are reserved for each directory."""

        self._directories = Numbered[DataDir]()
        self._number = self._directories.number
        self._contact = cache(self._after_contact)
        self._start = cache(self._after_start)

    def start(self) -> RollbackState:
        """Return the state in which each node has started in an empty directory."""
        bounds = self._bounds
        blank = Knowledge(b"", ((),) * len(bounds.nodes))
        started: list[int] = []
        for node, name in enumerate(bounds.nodes):
            empty = DataDir(name, node, 0, 0, (), blank, blank)
            started.append(self._start(empty, 1 + node * self._runs, blank))
        return RollbackState(tuple(started), bounds.writes, bounds.restarts)

    def steps(self, state: RollbackState) -> Iterator[tuple[str, RollbackState | str]]:
        """Yield each possible event, with the next state or the property that it violates."""
        for at, number in enumerate(state.directories):
            if self._directories[number].node < state.active:
                yield from self._steps_of(state, at)
        for (at, sender), (to, peer) in permutations(enumerate(state.directories), 2):
            event, after = self._contact(sender, peer)
            if isinstance(after, str):
                yield event, after
            elif after != (sender, peer):
                yield event, _with(_with(state, at, after[0]), to, after[1])

    def _steps_of(self, state: RollbackState, position: int) -> Iterator[tuple[str, RollbackState]]:
        """Yield the writes, restarts and copies of the directory at this position in the state."""
        indexes, writes_left, restarts_left, active = state
        directory = self._directories[indexes[position]]
        node_count = len(self._bounds.nodes)
        # Nodes are interchangeable, so only the first `active` nodes may act. Once a node has
        # acted, the next one may act too.
        next_node = directory.node + 1
        active = min(max(active, next_node + 1), node_count)
        if writes_left and not directory.memory.is_retired:
            written = directory._replace(batches=(*directory.batches, directory.run))
            after_write = RollbackState(indexes, writes_left - 1, restarts_left, active)
            yield f"{directory.name} writes", _with(after_write, position, self._number(written))
        # The records in memory may or may not have reached the disk.
        possible_disks = [directory.saved]
        if directory.memory != directory.saved:
            possible_disks.append(directory.memory)
        for saved in possible_disks:
            subject = directory.name
            if saved != directory.saved:
                subject += " saves its records, and"
            if restarts_left:
                restarted = self._start(directory, directory.run + 1, saved)
                after_restart = RollbackState(indexes, writes_left, restarts_left - 1, active)
                yield f"{subject} restarts", _with(after_restart, position, restarted)
            copy_count = len(indexes) - node_count
            if copy_count < self._bounds.copies:
                # A directory is named A, for example, and a copy of it A1.
                node_id = directory.name[0]
                name = f"{node_id}{copy_count + 1}"
                first_run = 1 + len(indexes) * self._runs  # each directory has its own run numbers
                copy = self._start(directory._replace(name=name), first_run, saved)
                with_copy = RollbackState((*indexes, copy), writes_left, restarts_left, active)
                original = self._number(directory._replace(saved=saved))
                yield f"{subject} is copied to {name}", _with(with_copy, position, original)

    def _load(self, directory: DataDir, knowledge: Knowledge) -> PeerDisks:
        return self._detector(knowledge.note, (directory.name[0], "disk"))

    def _running(self, directory: DataDir) -> PeerDisks:
        """Rebuild the `PeerDisks` of a running node. Calling `start` again has no effect."""
        detector = self._load(directory, directory.memory)
        detector.start(directory.run, directory.began)
        return detector

    def _after_start(self, directory: DataDir, run: int, saved: Knowledge) -> int:
        """Return the state of a data directory after its node starts from the saved records."""
        began = len(directory.batches)
        saved = saved._replace(note=self._load(directory, saved).start(run, began).note)
        return self._number(directory._replace(run=run, began=began, memory=saved, saved=saved))

    def _after_contact(
        self, sender_index: int, peer_index: int
    ) -> tuple[str, tuple[int, int] | str]:
        """Let one directory report its batches to a peer, and deliver the peer's reply.

        Return a description of the event, and its outcome: either the new indexes of the sender
        and the peer, or a description of the violated property.
        """
        sender = self._directories[sender_index]
        peer = self._directories[peer_index]
        event = f"{sender.name} reports to {peer.name}"
        sender_detector = self._running(sender)
        peer_detector = self._running(peer)
        if sender.memory.is_retired and not sender_detector.is_outdated:
            # The detector was rebuilt from its note, as after a restart, and has forgotten.
            return f"{sender.name} restarts", f"{sender.name} votes again, although it has retired"
        if sender.node == peer.node or sender.memory.is_retired:
            return event, (sender_index, peer_index)  # no report is sent
        # A directory's name starts with the ID of its node.
        sender_id = sender.name[0]
        peer_id = peer.name[0]
        report = sender_detector.report(peer_id, len(sender.batches))
        is_refused = False
        retirement = None
        try:
            # Copies keep the incarnation of their original, so all use the same: "disk".
            peer_detector.check(sender_id, "disk", report, len(peer.batches))
        except MalformedError as error:
            is_refused = True
            retirement = sender_detector.refused(refusal_for(error).kind)
        retires = retirement is not None
        violation = self._violation(sender, peer, is_refused, retires)
        if violation:
            return event, violation
        if retirement is not None:
            saved = Knowledge(retirement.note, sender.memory.recorded, is_retired=True)
            sender = sender._replace(memory=saved, saved=saved)
        recorded = list(peer.memory.recorded)
        if not is_refused:
            recorded[sender.node] = _recorded_after_report(sender, recorded[sender.node])
        memory = peer.memory._replace(note=peer_detector.encode(), recorded=tuple(recorded))
        peer = peer._replace(memory=memory)
        return event, (self._number(sender), self._number(peer))

    def _violation(self, sender: DataDir, peer: DataDir, is_refused: bool, retires: bool) -> str:
        recorded = peer.memory.recorded[sender.node]
        is_member = not peer.memory.is_retired and _holds(peer, sender.memory.recorded[peer.node])
        is_original = peer.name in self._bounds.nodes
        has_copy_voted = any(run > len(self._bounds.nodes) * self._runs for run in recorded)
        is_excused = has_copy_voted and (is_member or is_original)
        is_shut_out = retires or (is_refused and is_original)
        if sender.name in self._bounds.nodes and is_shut_out and not is_excused:
            return f"{sender.name} is refused, although no copy of it has voted in this cluster"
        if not _holds(sender, recorded) and not (retires if is_member else is_refused):
            return f"{sender.name} goes on, although it lacks what {peer.name} has recorded"
        return ""


def _holds(directory: DataDir, batches: Batches) -> bool:
    return directory.batches[: len(batches)] == batches


def _with(state: RollbackState, at: int, directory: int) -> RollbackState:
    found, writes, restarts, active = state
    return RollbackState((*found[:at], directory, *found[at + 1 :]), writes, restarts, active)


def explore_rollback(bounds: RollbackBounds, detector: type[PeerDisks] = PeerDisks) -> WalkResult:
    """Visit every state within the bounds, breadth first, or stop at the first violation."""
    model = RollbackModel(bounds, detector)
    walk = Walk[Any](model.start(), model.steps)
    violation = next((state for state in walk if isinstance(state, str)), None)
    return WalkResult(len(walk.before), (*walk.way_to(violation), violation) if violation else ())
