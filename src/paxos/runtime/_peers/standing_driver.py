"""Runs a `Standing` on asyncio: it adds a timer, the status queries, and the write of a binding."""

import logging
from collections.abc import Callable
from functools import partial
from typing import Any

from paxos._engine.events import ServiceInput
from paxos._engine.peers.affiliation import Affiliation
from paxos._engine.peers.standing import Standing, StandingWorld
from paxos.durable.errors import NoHandleError
from paxos.runtime._data_dir.binding import BindingFile
from paxos.runtime._driver.loop import AsyncioWorld
from paxos.runtime._peers.queries import PeerQueries
from paxos.runtime._process.log_once import log_once

POLL_INTERVAL = 0.1
"""Seconds between the checks of a survey. `PeerQueries` paces the requests."""

FIRST_RETRY_DELAY = 0.1
MAX_RETRY_DELAY = 5.0
"""Seconds until the next attempt to save a binding, while no file descriptor is free."""

log = logging.getLogger("paxos.runtime")


class StandingDriver(StandingWorld):
    """Performs what a node's `Standing` decides."""

    def __init__(
        self,
        new_standing: Callable[[StandingWorld], Standing],
        world: AsyncioWorld[Any, Any],
        queries: PeerQueries,
        file: BindingFile,
        on_replaced: Callable[[str], None],
    ) -> None:
        self.standing = new_standing(self)
        self._world = world
        self._queries = queries
        self._file = file
        self._on_replaced = on_replaced
        self._warn = log_once(log.warning)
        self._has_surveyed = False
        self._retry_delay = FIRST_RETRY_DELAY

    def _poll(self) -> None:
        if not self.standing.needs_survey:
            return
        self._world.background.call_later(POLL_INTERVAL, self._poll)
        for node_id, address in self.standing.others.items():
            self._queries.ask(node_id, address)
        self.standing.check_survey(self._world.now())

    def _saved(self, binding: Affiliation, _result: object, error: BaseException | None) -> None:
        if isinstance(error, NoHandleError):
            self._save_later(binding)
            self._warn(f"{binding.node_id}: waiting for a free file descriptor: {error}")
            return
        if error is not None:
            self._world.fail(error)
            return
        self.standing.binding_saved(binding)
        self._world.peers.redial_all()

    def _save_later(self, binding: Affiliation) -> None:
        self._world.background.call_later(self._retry_delay, partial(self.save_binding, binding))
        self._retry_delay = min(2 * self._retry_delay, MAX_RETRY_DELAY)

    # The `StandingWorld` interface.

    def feed(self, input: ServiceInput) -> None:
        self._world.feed(input)

    def ask_status(self, node_id: str) -> None:
        if not self._world.is_closed:
            self._queries.ask(node_id, self._world.peers.address_of(node_id))

    def start_survey(self) -> None:
        if not self._has_surveyed:
            self._has_surveyed = True
            self._world.background.call_later(0, self._poll)

    def save_binding(self, binding: Affiliation) -> None:
        write = partial(self._file.write, binding)
        self._world.disk.perform(write, partial(self._saved, binding))

    def avoid(self, node_id: str, address: str) -> None:
        self._world.peers.avoid(node_id, address)

    def disconnect_all(self) -> None:
        self._world.peers.disconnect_all()

    def report_replacement(self, reported_by: str) -> None:
        self._on_replaced(reported_by)

    def warning(self, text: str) -> None:
        self._warn(text)
