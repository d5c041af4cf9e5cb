"""Schedules the scans of a database, and of the shared objects beside it."""

from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Any

from paxos._engine.divergence.containment import Containment
from paxos._engine.divergence.first_run import Sample
from paxos._engine.divergence.observer import Observer
from paxos._engine.divergence.scanner import Scanner
from paxos._engine.divergence.world import MonitorWorld
from paxos._engine.log_service import LogService
from paxos.state_machine._calls.combined import OBJECTS
from paxos.state_machine._errors import MachineError
from paxos.state_machine._inspection.checksums import DATABASE
from paxos.state_machine._privacy import for_log
from paxos.state_machine._replica.replica import is_at_rest


class Scans:
    """Runs a `Scanner` in the background, and adds its results to the comparison."""

    def __init__(
        self,
        world: MonitorWorld,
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
        self._trust = observer.replay.trust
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
        known = self._containment.verdict or self._containment.history.disagreement
        about_rows = self._comparison.doubts(DATABASE, known)
        about_objects = self._comparison.open_disagreements(OBJECTS)
        self._scanner.plan_extra(about_rows | about_objects, with_objects=bool(about_objects))
        if not self._scanner.wants_extra or not self._trust.may.commit:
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
            text = f"{self._node_id} cannot compare its database: {error}"
            self._world.error(for_log(text, error))
