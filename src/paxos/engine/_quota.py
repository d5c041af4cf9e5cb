"""The memory quota: a full leader refuses commands that add data, before it proposes them.

Only the leader decides, by its own estimate and limit. A chosen entry is always applied.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Final, NamedTuple

from paxos.engine.rpc import CLUSTER_FULL_PREFIX, Submit, TimedSubmit
from paxos.state_machine.sessions import ClientRequest, decode_requests

if TYPE_CHECKING:  # clients import this module, and must not load the replica
    from paxos.engine.requests import PendingRequests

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


class Usage(NamedTuple):
    """The estimated memory of a state, in bytes."""

    data: int
    history: int
    """Bookkeeping that the machine trims itself, and that clients cannot delete."""


class Metered(ABC):
    """A state machine that estimates its memory. No other machine has a quota."""

    @abstractmethod
    def memory_usage(self) -> Usage:
        """Return the estimate, in constant time."""

    @abstractmethod
    def largest_objects(self, count: int) -> dict[str, int]:
        """Return the bytes of the largest objects by name, largest first."""

    @abstractmethod
    def adds_data(self, command: bytes) -> bool:
        """Whether a full cluster must refuse this command."""


class Quota:
    """Decides whether a node's replica has room for a command."""

    def __init__(self, requests: PendingRequests, limit: int) -> None:
        self.limit = limit
        """In bytes. 0 means unlimited."""

        self._requests = requests
        self._used = 0
        self._measured_below = -1

    def used(self) -> int:
        """Return the bytes that count toward the limit."""
        replica = self._requests.replica
        if replica.applied_below != self._measured_below:
            self._measured_below = replica.applied_below
            self._used = self._measure(replica.machine)
        return self._used

    def refuses(self, call: Submit) -> bool:
        """Whether this call adds data for which there is no room."""
        excess = self._used_with_pending() - self.limit
        if excess < 0 or not self.limit:
            return False
        is_urgent = isinstance(call, TimedSubmit) and call.is_urgent
        if is_urgent and excess < RESERVE_SHARE * self.limit:
            return False
        if self._requests.is_pending(call.request):
            return False  # a duplicate shares the reply of its original
        machine = self._requests.replica.machine
        (request,) = decode_requests([call.request])
        if not isinstance(machine, Metered) or not isinstance(request, ClientRequest):
            return False
        sessions = self._requests.replica._executor.sessions  # pyright: ignore[reportPrivateUsage] - not for applications
        if sessions.has_result(request):
            return False  # its reply was lost, and the retry only fetches the result
        return machine.adds_data(request.command)

    def reason(self) -> str:
        """Return the text of a refusal."""
        used = mebibytes(self._used_with_pending())
        return (
            f"{CLUSTER_FULL_PREFIX}its objects and pending writes take "
            f"{used}, and the limit is {mebibytes(self.limit)}. Delete "
            "data or drain queues (`paxos status` lists the largest), give the nodes more memory, "
            "or raise object_bytes under [limits] in cluster.toml"
        )

    def _used_with_pending(self) -> int:
        return self.used() + self._requests.command_cost

    def _measure(self, machine: object) -> int:
        if not isinstance(machine, Metered):
            return 0
        data, history = machine.memory_usage()
        if self.limit:
            history = min(history, int(HISTORY_SHARE * self.limit))
        return data + history


def quota_for(memory: int) -> int:
    """Return the default limit for a process that may use this many bytes."""
    return int(max(DATA_SHARE * (memory - BASE_BYTES), MIN_SHARE * memory))


def memory_for(data: int) -> int:
    """Return how many bytes a process needs to hold this many bytes of data safely."""
    return BASE_BYTES + int(data / DATA_SHARE)


def mebibytes(size: float) -> str:
    """Format a number of bytes."""
    return f"{size / (1 << 20):.1f} MiB"
