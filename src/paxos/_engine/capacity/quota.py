"""The quota: a full leader refuses commands that add data, before it proposes them.

Only the leader decides, by its own limit and the members' headroom. A chosen entry is always
applied.
"""

from collections.abc import Callable, Container
from enum import Enum, auto
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from paxos._engine.capacity.headroom import LARGE_WRITE, SMALL_STATE, HeadroomTable
from paxos._wire.rpc import Submit
from paxos.messages import Proposal
from paxos.state_machine._calls.combined import Combined, Usage
from paxos.state_machine._calls.sessions import ClientRequest, decode_requests
from paxos.state_machine._inspection.logged_calls import is_marked, marked_commands

if TYPE_CHECKING:  # clients import this module, and must not load the replica
    from paxos._engine.calls.requests import PendingRequests
    from paxos.log.log_node import LogMachine
    from paxos.log.slots import LogState

BASE_BYTES: Final = 96 << 20
"""The memory that is set aside for the interpreter, its threads, and buffers."""

DATA_SHARE: Final = 0.45
"""The share of the rest that is for data. A node that installs a snapshot holds two states."""

MIN_SHARE: Final = 0.25
"""The share of its whole memory that even the smallest node has for data."""

RESERVE_SHARE: Final = 1 / 16
"""Urgent commands may exceed the limit by this share, so that workers can drain a full cluster."""

HISTORY_SHARE: Final = 0.25
"""The history counts for at most this share of the limit, or an empty cluster could stay full."""

MAX_NAMED: Final = 7
"""How many members a refusal names, so that its text stays within the limit of a reply."""


MAX_POSTPONEMENT: Final = 5.0
"""Seconds for which writes wait for a member that may be restarting."""


class Denial(Enum):
    """What happens to a command for which there is no room now."""

    REFUSED = auto()
    POSTPONED = auto()
    """There may soon be room, so its client retries."""


class Quota:
    """Decides whether the cluster has room for a command."""

    def __init__(
        self,
        requests: PendingRequests,
        limit: int,
        machine: LogMachine[bytes],
        is_connected: Callable[[str], bool],
    ) -> None:
        self.limit = limit
        """In bytes. With 0, nothing is refused, whatever the headroom."""

        self.headroom = HeadroomTable()
        is_any_marked = bool(marked_commands(requests.replica.machine))
        self.has_marked_commands = is_any_marked or requests.may_run_once
        """Whether commands of the user's class are refused, by `adds_data` or by their effect."""

        self._requests = requests
        self._machine = machine
        self._is_connected = is_connected
        self._inherited = 0
        self._inherited_below = 0
        """The bytes that an earlier leader left in flight, and the slot after them."""

        self._is_metered = isinstance(requests.replica.machine, Combined)
        self._usage = Usage(0, 0)
        self._used = 0
        self._data = 0
        """Both include the inherited writes."""

        self._measured_below: int = -1
        self._short_from: int | None = None
        """The size of the state when the quorum ran short, from which the reserve is counted."""

    def usage(self) -> Usage:
        """Return the machine's estimate of its memory."""
        self._measure()
        return replace(self._usage, cached=self._requests.sessions.cached_bytes)

    def inherit(self) -> None:
        """Count the writes in flight, for which no client waits here, after a leader change."""
        log = self._machine.node.log
        state: LogState[bytes] = self._machine.node.durable
        end = log.proposer.next_slot if log.leads else state.first + len(state.votes)
        self._inherited_below = end
        self._inherited = self._requests.unapplied_bytes
        for slot, vote in enumerate(state.votes, state.first):
            if log.chosen_below <= slot < end and isinstance(vote, Proposal):
                self._inherited += log.slots.limits.weight(vote.value)
        self._measured_below = -1

    def used(self) -> int:
        """Return the bytes that count toward the limit."""
        self._measure()
        return max(self._used - self._inherited, 0)

    def is_full(self) -> bool:
        """Whether the state and the inherited and pending writes leave no room."""
        if not self.limit:
            return False
        used = self._used_with_pending()
        return (self._is_metered and used >= self.limit) or self._is_short()

    def denial(self, call: Submit) -> Denial | None:
        """Return None if there is room for this call."""
        if not self.limit:
            return None
        if self._has_room_for_any_call():
            self._short_from = None
        elif denial := self._denial_near_limit(call):
            return denial
        if self.headroom.is_compacting and self.postpones(call):
            return Denial.POSTPONED
        if self.has_marked_commands:
            self.headroom.admitted += len(call.request)
        return None

    def denial_of_growth(self) -> Denial | None:
        """Return None if the state of the user's class may grow."""
        if not self.limit or self._has_room_for_any_call():
            return None
        excess = self._excess()
        return self._kind_of_denial(excess) if excess >= 0 or self._is_short() else None

    def room_for_growth(self) -> float:
        """Return for how many more bytes of the user's class `denial_of_growth` stays valid."""
        return self.headroom.room_to_next_limit(self._data_with_pending())

    def _has_room_for_any_call(self) -> bool:
        requests = self._requests
        pending = requests.command_cost
        if self._is_metered:
            if requests.replica.applied_below != self._measured_below:  # once for each entry
                self._measure()
            if self._used + pending >= self.limit:
                return False
        return self.headroom.all_have_room(self._data + pending)

    def _denial_near_limit(self, call: Submit) -> Denial | None:
        excess = self._excess()
        is_short = self._is_short()
        if (excess >= 0 or is_short) and self._refuses_when_full(call, excess, is_short=is_short):
            return self._kind_of_denial(excess)
        return None

    def _excess(self) -> int:
        """Return by how many bytes the objects exceed the limit, which concerns only them."""
        return self._used_with_pending() - self.limit if self._is_metered else -1

    def _kind_of_denial(self, excess: int) -> Denial:
        is_certain = excess >= 0 or self._is_certainly_short()
        # An inherited write counts twice if its client retries, and this may be that retry.
        return Denial.REFUSED if is_certain and not self._inherited else Denial.POSTPONED

    def postpones(self, call: Submit) -> bool:
        """Whether this call must be retried after this node has compacted its log."""
        if not self.headroom.is_compacting or len(call.request) <= LARGE_WRITE:
            return False
        return self._new_command(call) is not None

    def reason(self) -> str:
        """Return the text of a refusal."""
        shortages = self._shortages()
        if shortages and self._used_with_pending() < self.limit:
            lacks = [f"{node_id} ({' and '.join(names)})" for node_id, names in shortages.items()]
            members = self._requests.replica.configurations.newest.quorums.members
            counted = {*self._live_members(), *shortages}
            lacks += [f"{name} (down: start it)" for name in members if name not in counted]
            return (
                "the cluster is full: too many members have no room for a larger state: "
                f"{', '.join(lacks[:MAX_NAMED])}. Delete data or drain queues (`paxos status` "
                "lists the largest), or give those nodes more memory or disk space"
            )
        used = mebibytes(self._used_with_pending())
        return (
            "the cluster is full: its objects and pending writes take "
            f"{used}, and the limit is {mebibytes(self.limit)}. Delete "
            "data or drain queues (`paxos status` lists the largest), give the nodes more memory, "
            "or raise object_bytes under [limits] in cluster.toml"
        )

    def _refuses_when_full(self, call: Submit, excess: int, *, is_short: bool) -> bool:
        is_over_limit = excess >= 0
        if call.is_urgent:
            is_over_limit = excess >= RESERVE_SHARE * self.limit
            is_short = is_short and self._is_reserve_spent()
        if not (is_over_limit or is_short):
            return False
        command = self._new_command(call)
        if command is None:
            return False
        machine = self._requests.replica.machine
        if self.has_marked_commands and is_marked(machine, command):
            return True
        # Small objects stay writable next to a large machine: they may coordinate its cleanup.
        size = self._usage.data + self._requests.sessions.cached_bytes
        may_refuse = is_over_limit or size >= SMALL_STATE
        return may_refuse and isinstance(machine, Combined) and machine.adds_data(command)

    def _new_command(self, call: Submit) -> bytes | None:
        """Return the command of a client's request, unless it has been admitted before."""
        if self._requests.is_pending(call.request):
            return None  # a duplicate shares the reply of its original
        (request,) = decode_requests([call.request])
        if not isinstance(request, ClientRequest):
            return None
        if self._requests.sessions.has_result(request):
            return None  # its reply was lost, and the retry only fetches the result
        return request.command

    def _is_short(self) -> bool:
        """Whether the members that have room are too few for a quorum."""
        if self.headroom.all_have_room(self._data_with_pending()) or not self._shortages():
            self._short_from = None
            return False
        if self._short_from is None:
            self._short_from = self.headroom.state(self._usage.data)
        return True

    def _shortages(self) -> dict[str, list[str]]:
        """Return what each member lacks, if the others cannot both elect a leader and commit."""
        if self.headroom.own is None or self.headroom.state(self._usage.data) < SMALL_STATE:
            return {}
        quorums = self._requests.replica.configurations.newest.quorums
        now = self._requests.now
        shortages = self.headroom.shortages(quorums.members, self._data_with_pending(), now)
        return {} if self._has_quorum(self._live_members(), without=shortages) else shortages

    def _has_quorum(self, members: list[str], without: Container[str]) -> bool:
        quorums = self._requests.replica.configurations.newest.quorums
        others = [node_id for node_id in members if node_id not in without]
        return quorums.has_phase1(others) and quorums.has_phase2(others)

    def _live_members(self) -> list[str]:
        node = self._machine.node
        heard = self._heard_within(node.heartbeats.timeout)
        return [name for name in heard if name == node.node_id or self._is_connected(name)]

    def _heard_within(self, seconds: float) -> list[str]:
        """Return the members whose answer to this leader's heartbeats is at most that overdue."""
        answers = self._machine.node.heartbeats.answers
        return [name for name, expiry in answers if self._requests.now < expiry + seconds]

    def _is_certainly_short(self) -> bool:
        """Whether the shortage is measured, and would remain if a restarting member returned."""
        # The pending commands of a user's machine may add nothing.
        data = self._usage.data if self.has_marked_commands else self._data_with_pending()
        short = [name for name in self._shortages() if self.headroom.measured(name).lacking(data)]
        members = self._heard_within(MAX_POSTPONEMENT)
        return bool(short) and not self._has_quorum(members, without=short)

    def _is_reserve_spent(self) -> bool:
        """Whether the state has grown by `RESERVE_SHARE` since the quorum ran short.

        The reserve is not part of the headroom, because an application can use all of that up.
        """
        state = self.headroom.state(self._data_with_pending())
        return state >= (1 + RESERVE_SHARE) * (self._short_from or state)

    def _used_with_pending(self) -> int:
        self._measure()
        return self._used + self._requests.command_cost

    def _data_with_pending(self) -> int:
        return self._data + self._requests.command_cost

    def _measure(self) -> None:
        replica = self._requests.replica
        if replica.applied_below == self._measured_below:
            return
        self._measured_below = replica.applied_below
        if replica.applied_below >= self._inherited_below:
            self._inherited = 0
        self._data = self._inherited
        machine: object = replica.machine
        if isinstance(machine, Combined):
            self._usage = machine.memory_usage()
            history = self._usage.history
            if self.limit:
                history = min(history, int(HISTORY_SHARE * self.limit))
            self._data += self._usage.data
            self._used = self._data + history


def quota_for(memory: int) -> int:
    """Return the default limit for a process that may use this many bytes."""
    return int(max(DATA_SHARE * (memory - BASE_BYTES), MIN_SHARE * memory))


def memory_for(data: int) -> int:
    """Return how many bytes a process needs to hold this many bytes of data safely."""
    return BASE_BYTES + int(data / DATA_SHARE)


def mebibytes(size: float) -> str:
    """Format a number of bytes. A small one is exact, instead of being rounded to nothing."""
    if 0 < size < 100_000:
        return f"{size:.0f} bytes"
    return f"{size / (1 << 20):.1f} MiB"
