"""What only a node with a database needs: scans of its rows, and its replacement by a copy.

After a change of code, a class in memory replays the entries in which it went wrong. A database
cannot, so it fetches a peer's copy instead, by the rules in `probation`.
"""

from collections.abc import Callable, Generator
from contextlib import contextmanager
from enum import Enum, auto
from typing import Any, Final, NamedTuple, Protocol

from msgspec import UNSET
from msgspec.structs import replace

from paxos._engine.divergence.containment import Containment
from paxos._engine.divergence.findings import MANUAL, Span
from paxos._engine.divergence.observer import Observer
from paxos._engine.divergence.probation import Case, all_others_agree, first_witness, leader_agrees
from paxos._engine.divergence.record import Sample
from paxos._engine.divergence.scanner import Scanner
from paxos._engine.divergence.verdict import RESULTS, QuorumVerdict, Run, is_within
from paxos._engine.log_service import LogService
from paxos.quorum import Quorums
from paxos.state_machine._calls.composite import OBJECTS, OWN
from paxos.state_machine._disk.stored import is_ahead
from paxos.state_machine._errors import MachineError
from paxos.state_machine._inspection.checksums import DATABASE
from paxos.state_machine._replica.replica import is_at_rest

SETTLING_TIME: Final = 2.0
"""Seconds in which comparisons may narrow or end a verdict, before a database is replaced."""


class DatabaseWorld(Protocol):
    """The I/O that a `Replacement` and `Scans` need."""

    def now(self) -> float:
        """Return the monotonic time, in seconds."""
        ...

    def call_at(self, when: float, callback: Callable[[], None]) -> None:
        """Call back at this time, unless the node has stopped."""

    def keep_database(self, done: Callable[[bool], None]) -> None:
        """Arrange for the database to outlast its replacement, and report whether there is room."""

    def error(self, text: str) -> None:
        """Log an error."""

    def warning(self, text: str) -> None:
        """Log a warning."""


class _Room(Enum):
    """Whether the disk can hold the old database beside a new one."""

    UNKNOWN = auto()
    MEASURING = auto()
    ENOUGH = auto()
    LACKING = auto()


class Replacement:
    """Records which process has run which entries, and replaces an outvoted database."""

    def __init__(
        self,
        world: DatabaseWorld,
        service: LogService[Any],
        observer: Observer,
        containment: Containment,
    ) -> None:
        self._world = world
        self._service = service
        self._node_id = service.node.node_id
        self._observer = observer
        self._comparison = observer.comparison
        self._replay = observer.replay
        self._containment = containment
        self._run: Run | None = None
        self._verdict = containment.history.verdict
        """The verdict as of the last `update`."""
        self._settled_at = world.now() + SETTLING_TIME
        """When that verdict will be old enough to act on."""

        self._room = _Room.UNKNOWN
        self._has_explained_keeping = False

    def update(self) -> None:
        """Call this after the containment's own `update`."""
        verdict = self._containment.history.verdict
        if verdict != self._verdict:
            self._verdict = verdict
            self._settled_at = self._world.now() + SETTLING_TIME
        if verdict is None:
            self._room = _Room.UNKNOWN
        self._record_new_entries()

    def start_over(self) -> None:
        """Begin a new run, because a peer's snapshot has replaced the database."""
        self._run = None
        self.begin_run()

    @property
    def _quorums(self) -> Quorums:
        return self._service.node.log.configurations.newest.quorums

    @property
    def may_replace(self) -> bool:
        """Whether a copy may replace this node's database, if the peers confirm theirs."""
        verdict = self._outdated_verdict()
        overwritten = self._containment.history.overwritten
        has_kept_copy = overwritten is not None and not overwritten.is_possible_only
        if verdict is None or has_kept_copy:  # the operator has yet to decide about that copy
            return False
        return not self._may_have_answered(verdict)

    def _outdated_verdict(self) -> QuorumVerdict | None:
        """Return the verdict, if the node has changed its code since the database went wrong."""
        verdict = self._containment.verdict
        if verdict is None:
            return None
        slot = verdict.cause.last
        is_first_run = is_within(Span(slot, slot), self._containment.history.first_runs())
        has_changed = self._replay.has_code_changed_since(slot, is_first_run=is_first_run)
        return verdict if has_changed else None

    def _may_have_answered(self, verdict: QuorumVerdict) -> bool:
        first = 0  # the rows may have differed long before any result did
        if verdict.is_about_state:
            first = min(span.first for span in verdict.parts.values())
        return max(first, self._code_differs_from(verdict)) < self._containment.answers.below

    def _code_differs_from(self, verdict: QuorumVerdict) -> int:
        """Return the slot of the deploy that explains the verdict, or 0.

        A restart forgets when the states were last equal, and large ones are seldom compared.
        """
        last = verdict.cause.last
        in_results = RESULTS in verdict.parts
        left_at = self._replay.other_code_since(last)
        peers_since = self._comparison.running_since(self._replay.code_checksum, verdict.quorum)
        if left_at:  # the node has gone back, to code that the quorum must have had all along
            is_recent = in_results or self._observer.sampler.is_small(OWN)
            return left_at if is_recent and peers_since <= left_at else 0
        return peers_since if in_results and peers_since <= last else 0

    # The processes that have built the database.

    def begin_run(self) -> None:
        """Record where this process takes over: after all entries that the database had kept."""
        replica = self._service.replica
        if self._run is None and not is_ahead(replica.machine):
            executed = self._observer.first_executed
            start = replica.applied_below if executed is None else executed
            self._record(Run(start))

    def _record_new_entries(self) -> None:
        run = self._run
        if run is None or run.new_from is not None:
            return
        if self._comparison.has_heard_quorum(self._node_id, self._quorums):
            new_from = max(run.start, self._replay.logged.stop, self._comparison.missed_below)
            self._record(replace(run, new_from=new_from))

    def _record(self, run: Run) -> None:
        self._run = run
        self._containment.record_run(run)

    # The replacement of a database.

    def advance(self) -> bool:
        """Start, continue or abandon a replacement. Return whether to call again soon."""
        self._explain_keeping()
        source = self._best_source()
        if not source or self._room is _Room.LACKING:
            self._containment.fetch_from("")
            return False
        if self._room is _Room.ENOUGH:
            self._containment.fetch_from(source)
        elif self._room is _Room.UNKNOWN and self._world.now() >= self._settled_at:
            self._room = _Room.MEASURING
            self._world.keep_database(self._on_measured)
        return True

    def _explain_keeping(self) -> None:
        if not self._comparison.has_heard_quorum(self._node_id, self._quorums):
            return
        verdict = self._outdated_verdict()
        must_keep = verdict is not None and self._may_have_answered(verdict)
        if must_keep and not self._has_explained_keeping:
            self._world.error(
                f"{self._node_id} keeps its database, although a quorum has another one, because "
                "it may have answered calls since they began to differ. Run `paxos status`, which "
                f"names the source for a repair. See {MANUAL}#repair-a-node"
            )
        self._has_explained_keeping = must_keep

    def _best_source(self) -> str:
        """Return the member whose database may replace this one, or an empty string."""
        verdict = self._containment.verdict
        if verdict is None or not self.may_replace or self._service.is_stopping:
            return ""
        reports = self._comparison.reports(verdict.quorum)
        if any(report.may_have_rerun_answers(verdict.cause) for report in reports.values()):
            return ""  # only this node may still have the effects that clients got
        cause = self._containment.history.in_last_run(verdict.cause)
        connected = [name for name in verdict.quorum if self._service.is_connected(name)]
        sources = self._sources(cause, connected)
        if self._containment.source in sources:
            return self._containment.source
        # Spare the leader the work of a copy.
        return min(sources, key=lambda name: name == self._service.leader, default="")

    def _sources(self, cause: Span, node_ids: list[str]) -> list[str]:
        """Return who can send a database, from a quorum that has what the clients got."""
        for reports in self._comparison.sides_with_first_run(cause, node_ids, self._quorums):
            runs = {name: each.first_run for name, each in reports.items() if each.first_run}
            case = Case(cause, runs, self._node_id, self._quorums)
            if first_witness(case, [leader_agrees, all_others_agree]):
                return [name for name, each in reports.items() if each.first_runs is not UNSET]
        return []

    def _on_measured(self, has_room: bool) -> None:
        if self._room is not _Room.MEASURING:  # the verdict has ended
            return
        if has_room:
            self._room = _Room.ENOUGH
            self._world.warning(
                f"{self._node_id} replaces its database, because its earlier code has made it "
                "differ from a quorum. It keeps the old one in its data directory"
            )
            self.advance()
        else:
            self._room = _Room.LACKING
            self._world.error(
                f"{self._node_id} has no room to replace its diverged database and keep the old "
                "one. Free twice its size, and restart the node. Or run `paxos repair`"
            )


class Scans:
    """Runs a `Scanner` in the background, and adds its results to the comparison."""

    def __init__(
        self,
        world: DatabaseWorld,
        service: LogService[Any],
        observer: Observer,
        containment: Containment,
        check_soon: Callable[[], None],
    ) -> None:
        """`check_soon` asks for a comparison with the peers."""
        self._world = world
        self._service = service
        self._node_id = service.node.node_id
        self._comparison = observer.comparison
        self._replay = observer.replay
        self._containment = containment
        self._check_soon = check_soon
        self._scanner = Scanner(service.replica)
        self._is_scheduled = False

    def cancel(self) -> None:
        """Stop the running scan, if there is one."""
        self._scanner.stop()

    def start_if_due(self) -> None:
        """Call this after each entry."""
        with self._reporting_errors():
            self._scanner.start_if_due()
        self._schedule()

    def start_if_in_doubt(self, *, is_paused: bool) -> None:
        """Find out whether rows or objects in doubt differ. The peers pause at the same slot."""
        about_rows = self._comparison.doubts(DATABASE, self._containment.verdict)
        about_objects = self._comparison.open_disagreements(OBJECTS)
        self._scanner.plan_extra(about_rows | about_objects, with_objects=bool(about_objects))
        if not self._scanner.wants_extra or self._replay.is_provisional:
            return
        self._check_soon()
        if is_paused and is_at_rest(self._service.replica):
            with self._reporting_errors():
                self._scanner.start_extra(self._world.now())
            self._schedule()

    def _schedule(self) -> None:
        if self._scanner.is_running and not self._is_scheduled:
            self._is_scheduled = True
            self._world.call_at(self._world.now(), self._continue)

    def _continue(self) -> None:
        self._is_scheduled = False
        if not self._scanner.is_running:
            return
        with self._reporting_errors():
            result = self._scanner.step()
            if isinstance(result, Sample):
                self._comparison.add_scan(result)
                self._check_soon()
            else:
                self._is_scheduled = True
                self._world.call_at(self._world.now() + result, self._continue)

    @contextmanager
    def _reporting_errors(self) -> Generator[None]:
        try:
            yield
        except MachineError as error:
            self._world.error(f"{self._node_id} cannot compare its database: {error}")


class DatabaseParts(NamedTuple):
    """The parts that a `Monitor` has only if its replica has a database."""

    replacement: Replacement
    scans: Scans

    def after_entry(self) -> None:
        """Call this after each entry."""
        self.replacement.begin_run()
        self.scans.start_if_due()
