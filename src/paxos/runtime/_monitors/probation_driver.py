"""Keeps a node from serving until a peer confirms its replay, and stops it if none does."""

import asyncio
import logging
from typing import Any, Final

from paxos._engine.divergence.monitor import Monitor
from paxos._engine.divergence.probation import PROBATION_TIME, confirming_member, differs_from_all
from paxos._engine.events import StepDown
from paxos._engine.log_service import LogService
from paxos._engine.pacing.timeouts import stretched
from paxos._engine.replication.catch_up import COPY_TIMEOUT
from paxos.runtime._driver.loop import AsyncioWorld
from paxos.runtime._recovery.checked_replay import CheckedReplay
from paxos.state_machine._trust import Doubt

log = logging.getLogger("paxos.runtime")

POLL_INTERVAL: Final = 0.05

TAIL_TIME: Final = 3.0
"""Seconds for which a start waits to learn that the last entries before a kill were chosen."""


class ProbationDriver:
    """The probation of one node. After a kill, it may begin when the node already runs."""

    def __init__(
        self,
        world: AsyncioWorld[Any, Any],
        service: LogService[Any],
        checked_replay: CheckedReplay,
        monitor: Monitor,
    ) -> None:
        self._world = world
        self._service = service
        self._monitor = monitor
        self._observer = checked_replay.observer
        self._replay = self._observer.replay
        self._node_id = service.node.node_id
        self._background = world.background
        self._deadline = 0.0
        self._replay.trust.listen(self._on_doubt)
        self._on_doubt(Doubt.UNCONFIRMED)

    async def wait(self) -> None:
        """Delay the start while the replay is in doubt. Raises `ChangedReplayError`."""
        tail_deadline = self._after(TAIL_TIME)
        while not self._world.is_closed:
            awaits_tail = self._replay.is_provisional and self._world.now() < tail_deadline
            if not (awaits_tail or self._background.is_scheduled(self._check)):
                return
            await asyncio.sleep(POLL_INTERVAL)
        self._world.raise_if_failed()

    def _after(self, seconds: float) -> float:
        return self._world.now() + stretched(seconds, self._service.node.heartbeats.timing)

    def _on_doubt(self, _: Doubt) -> None:
        """This may run within a step of the service, so it must feed no input."""
        rewrite = self._replay.rewrite
        if rewrite is None or self._background.is_scheduled(self._check):
            return
        log.warning(
            "%s does not serve until a member confirms its replay: %s", self._node_id, rewrite.cause
        )
        self._deadline = self._after(PROBATION_TIME)
        self._background.call_later(0, self._check)

    def _check(self) -> None:
        rewrite = self._replay.rewrite
        if rewrite is None:  # a peer's snapshot has replaced the state
            return
        quorums = self._service.node.log.configurations.newest.quorums
        rewrites = self._replay.rewrites
        answered_below = self._monitor.containment.answers.below
        must_keep = rewrites.changes_answers(answered_below)
        witness = confirming_member(self._observer, rewrite, self._node_id, quorums)
        is_alone = differs_from_all(self._observer, self._node_id, quorums)
        if witness is not None and not must_keep:
            self._monitor.record_repair(witness)
        elif must_keep or self._is_hopeless(is_alone=is_alone):
            self._world.fail(rewrites.error(rewrite, self._node_id))
        else:
            self._background.call_later(POLL_INTERVAL, self._check)
            self._world.election_warnings.excuse()
            if self._service.leads:
                self._world.feed(StepDown())

    def _is_hopeless(self, *, is_alone: bool) -> bool:
        """Nobody confirms a database that was outvoted before a kill, but a copy may replace it."""
        if is_alone and not self._monitor.may_replace_database:
            return True
        extension = COPY_TIMEOUT if self._monitor.containment.is_replacing else 0.0
        return self._world.now() >= self._deadline + extension
