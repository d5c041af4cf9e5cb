"""The differences that a node has found, as its log and `paxos status` describe them."""

from collections.abc import Iterable
from enum import Enum
from typing import Final, NamedTuple

from msgspec import Struct

from paxos._engine.capacity.quota import mebibytes
from paxos.messages import Number
from paxos.state_machine._inspection.checksums import Checksums

MAX_NAMES: Final = 5
"""How many commands are recorded."""

MAX_LISTED: Final = 3
"""How many commands, attributes or options a message lists."""

EARLIER_STATE: Final = "earlier-state"
"""The subdirectory with a copy of the snapshot and log from before a repair."""

PREVIOUS_COPY: Final = "previous-copy"
"""The subdirectory to which an earlier state and database move when another copy is needed."""

MANUAL: Final = "docs/operate/repair-a-node.md"
REPLAY_MANUAL: Final = "docs/reference/classic-machines.md#a-replay-differs"
"""A message has the cause and the next step, in at most 60 words. This page has the rest."""


class Span(NamedTuple):
    """A range of slots, with both ends."""

    first: Number
    last: Number


class Difference(Struct, frozen=True):
    """Where two runs of one log differ."""

    first: int
    last: int
    """The cause is in this range of slots."""

    in_results: bool = False
    commands: tuple[str, ...] = ()
    """The commands in the entries that differ, if they are known."""

    attributes: tuple[str, ...] = ()
    """The parts of the state that differ, if they are known."""

    def __str__(self) -> str:
        parts: list[str] = []
        if self.in_results:
            parts.append("the results")
        if self.attributes:
            parts.append(f"the contents of {_listed(self.attributes)}")
        slots = f"slots {self.first} to {self.last}"
        if self.first == self.last:
            slots = f"slot {self.first}"
        text = f"{' and '.join(parts)} differ in {slots}"
        return f"{text} (running {_listed(self.commands)})" if self.commands else text

    def merge(self, other: Difference | None) -> Difference:
        """Return a difference that covers both."""
        if other is None:
            return self
        return Difference(
            first=min(self.first, other.first),
            last=max(self.last, other.last),
            in_results=self.in_results or other.in_results,
            commands=unique([*other.commands, *self.commands])[: MAX_NAMES + 1],
            attributes=unique([*other.attributes, *self.attributes]),
        )


class Divergence(Struct, frozen=True, omit_defaults=True):
    """A difference between members."""

    own_side: tuple[str, ...]
    other_side: tuple[str, ...]
    """The members that differ from `own_side`. They may also differ from each other."""

    difference: Difference
    groups: tuple[tuple[str, ...], ...] = ()
    """The members of both sides, with those that agree in one group, if that is known."""

    def __str__(self) -> str:
        groups = self.groups or sorted([self.own_side, self.other_side])
        remedy = "Choose a state, and run `paxos repair DATA_DIR --from MEMBER` for the other nodes"
        if not self.difference.attributes:
            remedy += ". For a harmless difference, run `paxos acknowledge`"
        *others, last = map(_grouped, groups)
        return (
            f"the replicas on {', '.join(others)} and {last} have diverged: {self.difference}. "
            f"{remedy}. See {MANUAL}"
        )


class Stage(Enum):
    """How far a node is with reading its whole state at a marker."""

    IDLE = "idle"
    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"


class Reading(Struct, frozen=True, omit_defaults=True):
    """A node's part in the comparison of whole states: see `markers`."""

    applied_below: Number

    marked_below: Number = 0
    """The slot after the marker at which this process reads its state, or last did."""

    stage: Stage = Stage.IDLE
    read_bytes: Number = 0


class Findings(Struct, frozen=True, omit_defaults=True):
    """What one node knows about divergence."""

    divergence: Divergence | None
    replay: Difference | None
    """How its replay has differed from the first run, until that is resolved."""

    states: dict[int, Checksums]
    """The checksums of its most recent states, by the number of applied slots."""

    outage: str = ""
    """Why it does not serve, if it is damaged or cannot catch up."""

    reading: Reading = Reading(applied_below=0)
    copy_bytes: int = 0
    """The size of the earlier states that it keeps."""


def describe_replay(node_id: str, difference: Difference) -> str:
    """Describe a replay that differs, and that the operator has allowed."""
    return (
        f"the replay on {node_id} has diverged from the first run: {difference}. Go back to the "
        f"old code, or keep the change with `paxos acknowledge`. See {REPLAY_MANUAL}"
    )


def describe_outage(node_id: str, reason: str) -> str:
    """Describe a node that only a repair brings back into service."""
    return (
        f"{node_id} does not serve: {reason}. Stop it, and run `paxos repair DATA_DIR --from "
        f"MEMBER`. See {MANUAL}"
    )


def describe_copies(node_id: str, size: int) -> str:
    """Describe the earlier states that a node keeps."""
    return (
        f"{node_id} keeps {mebibytes(size)} of earlier states in its data directory, until you "
        f"delete them. See {MANUAL}#kept-copies"
    )


def unique(names: Iterable[str]) -> tuple[str, ...]:
    """Drop repeated names, and keep the order."""
    return tuple(dict.fromkeys(names))


def _grouped(side: tuple[str, ...]) -> str:
    text = ", ".join(side)
    return f"({text})" if len(side) > 1 else text


def _listed(names: tuple[str, ...]) -> str:
    text = ", ".join(names[:MAX_LISTED])
    return f"{text} and others" if len(names) > MAX_LISTED else text
