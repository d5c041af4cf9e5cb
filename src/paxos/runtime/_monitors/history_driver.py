"""A node's part of `paxos history`: it names callers, saves the trail, and serves pages."""

from functools import partial
from itertools import chain
from typing import Any, Final

from paxos._engine.capacity.headroom import DISK
from paxos._engine.log_service import LogService, controls_of
from paxos._engine.reports.history_pages import PAGE_BYTES, PAGE_ITEMS, part_of, slots_of
from paxos._wire import rpc
from paxos._wire.history import HistoryPage
from paxos.durable.errors import NoHandleError, StorageError
from paxos.log.entries import Entry
from paxos.messages import Proposal
from paxos.runtime._driver.loop import AsyncioWorld
from paxos.runtime._net.connection import Connection
from paxos.runtime._recovery.recover import Recovered
from paxos.state_machine._calls.sessions import prefix_of, session_in
from paxos.state_machine._evaluation.schema import SCHEMA
from paxos.state_machine._levels import LEVEL_2
from paxos.state_machine._once.recorded import recorded_of
from paxos.state_machine._replica.replica import seal_trail

MAX_NAMED: Final = 4
"""How many sessions a connection remembers. A client has two at a time."""


class HistoryDriver:
    """Nothing here stops the node, unless it is a bug."""

    def __init__(
        self,
        world: AsyncioWorld[Any, Any],
        service: LogService[Any],
        found: Recovered,
        history_bytes: int,
    ) -> None:
        self._world = world
        self._service = service
        self._controls = controls_of(service)
        self._store = found.archive.store
        self._files = found.trail_files
        self._history_bytes = history_bytes
        self._files.on_full = self._save
        self._controls.labels.start()
        found.archive.history_bytes = self._affordable_bytes

    def _affordable_bytes(self) -> int:
        """Limit the setting to the disk's headroom, which leaves room for the state to grow."""
        headroom = self._service.quota.headroom.own
        room = self._history_bytes if headroom is None else headroom.room.get(DISK)
        return self._history_bytes if room is None else min(self._history_bytes, room)

    def _save(self) -> None:
        if not self._world.is_closed:
            self._world.disk.perform(partial(self._files.save, self._store.first_kept), self._saved)

    def _saved(self, _result: object, error: BaseException | None) -> None:
        if error is not None:
            self._world.fail(error)

    def serve(self, client: Connection, call: rpc.Introduce | rpc.AskForHistory) -> None:
        """Remember what a client says of itself, or send it a page."""
        if isinstance(call, rpc.AskForHistory):
            self._read(client, call)
        else:
            client.introduction = call
            client.named_sessions = ()
            client.reply(rpc.Done(call.number))

    def name_caller(self, client: Connection, request: bytes) -> None:
        """Make sure that the log names this client as the caller of the request's session."""
        sessions = self._controls.requests.sessions
        session = session_in(request) if sessions.level >= LEVEL_2 else None
        if session is None:
            return
        logged = sessions.callers.get(session)
        caller = client.caller
        # The introduction of a client that has reconnected may be on its way.
        knows_less = client.introduction is None and logged and logged.name == caller.name
        if knows_less or caller == logged:
            client.named_sessions = (prefix_of(session), *client.named_sessions)[:MAX_NAMED]
        else:
            self._controls.labels.name(session, caller)

    def _read(self, client: Connection, call: rpc.AskForHistory) -> None:
        """Reply with a page of the slots that this node has applied."""
        replica = self._service.replica
        end = min(seal_trail(replica), call.slot + PAGE_ITEMS)
        state = self._service.node.durable
        first_in_memory = max(call.slot, state.first)
        votes = state.votes[first_in_memory - state.first : max(0, end - state.first)]
        in_memory = [vote.value for vote in votes if isinstance(vote, Proposal)]
        recorded = recorded_of(replica.machine)
        schema = None if recorded is None else recorded.tree.root.get(SCHEMA)
        stored = range(call.slot, min(first_in_memory, end))
        work = partial(self._part, call, stored, in_memory, schema)
        self._world.disk.perform(work, partial(self._send, client, call.number))

    def _part(
        self, call: rpc.AskForHistory, stored: range, in_memory: list[Entry[bytes]], schema: Any
    ) -> rpc.HistoryPart:
        """Runs on the disk thread. The store does not know yet that the last slots are chosen."""
        first_kept = self._store.first_kept
        if call.slot < first_kept:
            return part_of(HistoryPage(first_kept, call.slot, [], schema), call)
        read = self._store.entries(call.slot, PAGE_BYTES, at_most=len(stored))
        rest = in_memory if len(read) == len(stored) else []
        entries = chain((proposal.value for proposal in read), rest)
        slots, end = slots_of(call.slot, entries, self._files.block_of)
        return part_of(HistoryPage(first_kept, end, slots, schema), call)

    def _send(
        self, client: Connection, number: int, part: rpc.HistoryPart, error: BaseException | None
    ) -> None:
        if error is None:
            client.reply(part)
        elif isinstance(error, NoHandleError | MemoryError):
            client.reply(rpc.Overloaded(number))
        elif isinstance(error, StorageError):
            client.reply(rpc.Declined(number, f"the node cannot read its log: {error!s:.900}"))
        else:
            client.reply(rpc.Declined(number, f"the node cannot read its history: {error!r:.900}"))
