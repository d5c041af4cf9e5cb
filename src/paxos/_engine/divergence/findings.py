"""The differences that a node has found, as its log and `paxos status` describe them."""

from collections.abc import Iterable, Sequence
from enum import Enum
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from paxos._engine.capacity.quota import mebibytes
from paxos.messages import Number
from paxos.state_machine._inspection.checksums import Checksums

MAX_NAMES: Final = 5
"""How many commands are recorded."""

MAX_LISTED: Final = 3
"""How many commands, attributes or options a message lists."""

EARLIER_STATE: Final = "earlier-state"
"""The subdirectory with a copy of the snapshot and log from before a replay that differed."""

PREVIOUS_COPY: Final = "previous-copy"
"""The subdirectory to which an earlier state and database move when another copy is needed."""

MANUAL: Final = "docs/reference/classic-machines.md"
"""A message has the cause and the next step, in at most 60 words. This page has the rest."""


class Span(NamedTuple):
    """A range of slots, with both ends."""

    first: Number
    last: Number

    def overlaps(self, other: Span) -> bool:
        """Whether a slot is in both."""
        return self.first <= other.last and other.first <= self.last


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


class Advice(Struct, frozen=True):
    """Which members a repair can use: see `sources`."""

    groups: tuple[tuple[str, ...], ...]
    """The members that were compared, with those that agree in one group."""

    sources: tuple[str, ...]
    """One member of each group that still has the first run of the differing slots."""

    at_stake: tuple[str, ...]
    """The members whose answers a repair from one of those may give up."""

    def __str__(self) -> str:
        if len(self.sources) == 1:
            (source,) = self.sources
            text = (
                f"{source} has its original results. Run `paxos repair DATA_DIR --from {source}` "
                "for each node that differs"
            )
        elif self.sources:
            text = _choice_of(self.sources)
        else:
            text = (
                "No node is known to have the original results. Choose a source for `paxos repair "
                "DATA_DIR --from MEMBER`"
            )
        if not self.at_stake:  # whoever has answered may have forgotten that
            return f"{text}. A repair gives up calls whose effects differ"
        return text + _warning_of(self.at_stake)


class Divergence(Struct, frozen=True, omit_defaults=True):
    """A difference between members."""

    own_side: tuple[str, ...]
    other_side: tuple[str, ...]
    """The members that differ from `own_side`. They may also differ from each other."""

    difference: Difference
    answered_by: tuple[str, ...] = ()
    """The members that may have answered a call with a success since the difference began."""

    advice: Advice | None = None
    """It is None until both sides have reported."""

    def __str__(self) -> str:
        groups = sorted([self.own_side, self.other_side])
        remedy = _choice_of(["MEMBER"]) + _warning_of(self.answered_by)
        if self.advice is not None:
            groups = list(self.advice.groups)
            remedy = str(self.advice)
        if not self.difference.attributes:
            remedy += ". For a harmless difference, run `paxos acknowledge`"
        *others, last = map(_grouped, groups)
        return (
            f"the replicas on {', '.join(others)} and {last} have diverged: {self.difference}. "
            f"{remedy}. See {MANUAL}#repair-a-node"
        )


class Overwritten(Struct, frozen=True, omit_defaults=True):
    """A peer's snapshot has replaced a state with an unresolved difference."""

    difference: Difference
    applied_below: Number
    """How many slots that state had."""

    is_possible_only: bool = False
    """Whether the peers have run other code in those slots, and nobody could compare them."""

    def merge(self, earlier: Overwritten | None) -> Overwritten:
        """Return one notice for both. A known difference takes precedence over a possible one."""
        if earlier is None:
            return self
        if not earlier.is_possible_only:
            return replace(earlier, applied_below=self.applied_below)
        if self.is_possible_only:
            return replace(self, difference=self.difference.merge(earlier.difference))
        return self


class Stage(Enum):
    """How far a node is with reading its whole state at a marker."""

    IDLE = "idle"
    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"


class Reading(Struct, frozen=True, omit_defaults=True):
    """A node's part in the comparison of whole states: see `markers`."""

    applied_below: Number
    is_wanted: bool = False
    """Whether it has started with edited commands, and has not been compared since."""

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

    overwritten: Overwritten | None = None
    unchecked: Difference | None = None
    """The calls that its replay may have changed, with no earlier state to compare with.

    `commands` names the edited commands. If it is empty, the node may have answered the calls while
    its replay differed.
    """

    runs_old_code: bool = False
    """Whether it has no earlier code to go back to, for `replay` and `unchecked`."""

    reading: Reading = Reading(applied_below=0)
    copy_bytes: int = 0
    """The size of the earlier states that it keeps."""


def describe_replay(node_id: str, difference: Difference, *, runs_old_code: bool) -> str:
    """Describe a replay that differs, with the remedy."""
    remedy = "The class has changed. Go back to the old code"
    if runs_old_code:
        remedy = "The class has changed, or is not deterministic. Repair this node"
    return (
        f"the replay on {node_id} has diverged from the first run: {difference}. {remedy}, or "
        f"run `paxos acknowledge` if the difference is harmless. See {MANUAL}#find-the-cause"
    )


def describe_overwritten(node_id: str, overwritten: Overwritten) -> str:
    """Describe a state that a peer's snapshot has replaced."""
    difference = overwritten.difference
    link = f"See {MANUAL}#recover-the-earlier-state"
    if overwritten.is_possible_only:
        return (
            f"{node_id} has kept a copy of its state as a precaution: its peers ran other code in "
            f"slots {difference.first} to {difference.last}, and their snapshot arrived before a "
            "comparison. If that edit does not change what those calls do, run `paxos "
            f"acknowledge`, and delete the copy. {link}"
        )
    return (
        f"a peer's snapshot has replaced the state of {node_id}, although {difference}. The "
        "effects of calls since then may now be only in the copy in its data directory. Recover "
        f"or discard them, and run `paxos acknowledge`. {link}"
    )


def describe_copies(node_id: str, size: int) -> str:
    """Describe the earlier states that a node keeps."""
    return (
        f"{node_id} keeps {mebibytes(size)} of earlier states in its data directory, until you "
        f"delete them. See {MANUAL}#delete-old-copies"
    )


def describe_unchecked(node_id: str, calls: Difference, *, runs_old_code: bool) -> str:
    """Describe a replay that could not be compared with the first run."""
    if not calls.commands:
        return (
            f"{node_id} could not check its replay of the calls in slots {calls.first} to "
            f"{calls.last}. It may have answered them while its state differed, so their effects "
            "may have changed. Check your data, and then run `paxos acknowledge`. "
            f"See {MANUAL}#find-the-cause"
        )
    remedy = "If the edit changes what those calls did, go back to the old code. Otherwise"
    if runs_old_code:
        remedy = "If `paxos status --compare` finds no difference"
    return (
        f"{node_id} could not check its replay of the edited command {_listed(calls.commands)} in "
        f"slots {calls.first} to {calls.last}, because no checksum of its state covers them. "
        f"{remedy}, run `paxos acknowledge`. See {MANUAL}#find-the-cause"
    )


def unique(names: Iterable[str]) -> tuple[str, ...]:
    """Drop repeated names, and keep the order."""
    return tuple(dict.fromkeys(names))


def _choice_of(sources: Sequence[str]) -> str:
    if len(sources) > MAX_LISTED:  # a member that is not compared yet is a source of its own
        *others, last = sources
        return f"Choose {', '.join(others)} or {last} for `paxos repair DATA_DIR --from MEMBER`"
    options = "` or `".join(f"--from {source}" for source in sources)
    return f"Choose a state, and run `paxos repair DATA_DIR {options}` for the other nodes"


def _warning_of(answered_by: tuple[str, ...]) -> str:
    if not answered_by:
        return ""
    return f". {_grouped(answered_by)} may have answered calls since then"


def _grouped(side: tuple[str, ...]) -> str:
    text = ", ".join(side)
    return f"({text})" if len(side) > 1 else text


def _listed(names: tuple[str, ...]) -> str:
    text = ", ".join(names[:MAX_LISTED])
    return f"{text} and others" if len(names) > MAX_LISTED else text
