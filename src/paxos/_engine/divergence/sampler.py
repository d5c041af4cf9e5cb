"""Checksums small states between snapshots, without spending much of a node's time on it."""

from collections.abc import Mapping
from math import inf
from typing import Any, Final

from paxos._engine.divergence.first_run import Sample
from paxos._engine.pacing.budget import Clock
from paxos.state_machine._calls.combined import OBJECTS, OWN, Combined, components_of
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._disk.stored import (
    disk_machine_in,
    durable_receipts,
    has_uncommitted_rows,
    is_ahead,
)
from paxos.state_machine._errors import MachineError
from paxos.state_machine._inspection.checksums import Checksummer
from paxos.state_machine._replica.executor import SLOW
from paxos.state_machine._replica.replica import Replica, is_at_rest

SMALL_BYTES: Final = 256 << 10
"""The largest state that a running node samples by itself. That takes about ten milliseconds."""

BYTES_PER_SLOT: Final = 8
MIN_STRIDE: Final = 512
"""A busy node samples at most this many bytes for each slot, and at most once in so many slots."""

BYTES_PER_SECOND: Final = 32 << 10
"""The same limit for a node that samples in the pauses between writes."""

MEMORY_PER_BYTE: Final = 4
"""Objects count with at least this fraction of their memory, as small ones are slow to read."""

STORAGE_PER_BYTE: Final = 64
"""A database counts with at least this fraction of its size, which a regular snapshot omits.

Reading even the start of a large one can block the event loop, because it is rarely in the cache.
"""


class Sampler:
    """Samples the user's machine and the shared objects, each for as long as it is small."""

    def __init__(self, replica: Replica[Any], clock: Clock) -> None:
        self.stride = MIN_STRIDE
        """Under load, sample at multiples of this power of two, so that nodes share some slots."""

        self.interval = 0.0
        """The minimum number of seconds between two samples in pauses."""

        self._replica = replica
        self._clock = clock
        self._sizes: dict[str, float] = {}
        """The last known size of each component. A large one is not read until it has shrunk."""

        self._slow: set[str] = set()
        """The components whose last read was slow. Once may be a stall of the host."""

    def take(self, max_bytes: float = SMALL_BYTES) -> Sample | None:
        """Sample the state, unless it is too large, or an entry or snapshot is in progress."""
        replica = self._replica
        if not is_at_rest(replica):
            return None
        if is_ahead(replica.machine):  # the read would fail
            return None
        if has_uncommitted_rows(replica.machine):
            return None
        checksummer = Checksummer(replica.machine)
        for component, machine in components_of(replica.machine).items():
            if not self.is_larger(component, max_bytes):
                size = self._read(checksummer, component, machine, max_bytes)
                self.record_sizes({component: size})
        if not checksummer.checksums:
            return None
        return Sample(replica.applied_below, checksummer.checksums)

    def is_larger(self, component: str, max_bytes: float) -> bool:
        """Whether a component is known to exceed this size."""
        machine: object = self._replica.machine
        size = self._sizes.get(component, 0)
        if component == OBJECTS and isinstance(machine, Combined):
            size = max(size, machine.memory_usage().data / MEMORY_PER_BYTE)
        if component == OWN and (receipts := durable_receipts(self._replica.machine)):
            size = max(size, receipts.space().used / STORAGE_PER_BYTE)
        return size > max_bytes

    def record_sizes(self, sizes: Mapping[str, float]) -> None:
        """Adapt to the sizes of the components, as a snapshot has measured them."""
        self._sizes.update(sizes)
        sampled_bytes = sum(size for size in self._sizes.values() if size <= SMALL_BYTES)
        self.interval = sampled_bytes / BYTES_PER_SECOND
        self.stride = MIN_STRIDE
        while self.stride * BYTES_PER_SLOT < sampled_bytes:
            self.stride *= 2

    def _read(
        self, checksummer: Checksummer, component: str, machine: StateMachine, max_bytes: float
    ) -> float:
        """Read a component, and return its size. A slow or failed read counts as large.

        If a database read fails quickly, keep the previous size: the process may just be out of
        file descriptors.
        """
        started = self._clock()
        try:
            checksummer.read(component, machine, max_bytes)
        except MachineError:  # the next snapshot reports it
            if machine is not disk_machine_in(self._replica.machine):
                return inf
            size = self._sizes.get(component, 0)
        else:
            size = checksummer.sizes[component]
        if self._clock() - started < SLOW:
            self._slow.discard(component)
        elif component in self._slow:
            return max(size, SMALL_BYTES + 1)
        else:
            self._slow.add(component)
        return size
