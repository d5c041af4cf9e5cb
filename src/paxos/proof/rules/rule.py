"""The data model of a rule."""

import enum
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property
from importlib.resources import files
from typing import Any

from paxos.immutable import Immutable

OUTCOMES = {
    "two values are chosen": "agreement",
    "two values are proposed under one ID": "one-value-an-id",
    "a node learns a value that is not chosen": "learns-what-is-chosen",
    "a node sees two conflicting values": "no-conflict",
    "a node never learns a decision": "progress",
    "a working leader is deposed": "steady-leader",
    "no invariant that a run can violate": "nothing",
    "two entries are chosen in one slot": "one-value-a-slot",
    "a node proposes in a slot whose members are not known yet": "within-the-window",
    "a node applies slots out of order": "in-order",
    "a disk lacks an entry that it must hold": "nothing-lost",
    "a refused command is chosen": "refused-is-refused",
    "a read misses an acknowledged write": "reads-are-fresh",
    "a leader cannot get anything chosen": "leader-can-commit",
    "a request is applied twice": "exactly-once",
    "replicas differ": "same-state",
    "a client can no longer find the cluster": "clients-go-on",
    "a node leaves while others need it": "removed-is-free",
    "a membership change undoes a newer one": "changes-are-serial",
    "an upgrade stops a member": "switch-waits-for-all",
    "a lock has too many holders": "locks-exclude",
    "two lock holders get the same fencing token": "tokens-rise",
    "an old holder's write succeeds": "old-tokens-fail",
    "a write is refused although it has lost no lock": "fences-spare-others",
    "a lock is never released": "locks-come-free",
    "a lock is lost although the cluster answers": "locks-are-kept",
    "an overloaded cluster gets nothing done": "goodput-under-overload",
    "a queue item is lost": "items-are-kept",
    "a job runs too early or too often": "items-are-kept",
    "an ephemeral key outlives its owner, or is lost": "ephemeral-keys",
    "a restored key undoes a newer write": "ephemeral-keys",
    "a write that was reported as not applied takes effect": "not-applied-is-final",
    "a lock stays taken after its block has ended": "claims-end-with-blocks",
    "a key expires early": "keys-expire",
    "an expired key is read": "keys-expire",
    "a timer fires early or twice": "timers-fire-once",
    "an undone command leaves a job": "jobs-match-commands",
    "an acknowledged result is false": "results-stay-true",
    "a query sees a change that is not chosen": "queries-see-chosen",
    "two records have the same ID": "records-are-whole",
    "a state is sealed that a quorum has not saved": "seals-are-earned",
    "a watcher sees a state that never existed": "watches-follow",
    "a transaction is not serializable": "transfers-keep-their-sum",
    "a client does more than its token allows": "access-is-enforced",
    "a connection gets rights that it has not proved": "access-is-enforced",
    "a node accepts the wrong peer": "peers-are-checked",
    "a client uses the wrong cluster": "clusters-stay-apart",
    "a full node keeps the wrong connections": "full-nodes-are-fair",
}
"""Maps each failure, as worded in a rule's `Breaks` line, to its ID."""


class FoundBy(enum.Enum):
    """The tool that detects a rule's mutant without being told where to look."""

    EXPLORER = "explorer"
    """The explorer, which searches exhaustively within the rule's bounds."""

    EXACT_COUNT = "exact count"
    """The explorer: no invariant breaks, but the number of states differs from the paper's."""

    SIMULATOR = "simulator"
    """The simulator, which injects random faults from a seed."""

    STORE_KIT = "store kit"
    """The tests that every store has to pass."""

    TEST = "test"
    """The rule's own test, because no tool finds the mutant. The rule's note explains why."""


class Lesson(Immutable):
    """A multiple-choice question about a rule."""

    question: str
    answers: tuple[str, ...]
    right: int
    """The index of the correct answer, counted from 0."""

    why: str


class Way(Immutable):
    """The shortest path to a violation in a log, as the explorer found it."""

    steps: tuple[str, ...]
    broken: str
    """The invariant that does not hold after the last step."""

    sentence: str


@dataclass(frozen=True)
class Rule:
    """One rule of the algorithm."""

    id: str
    rule: str
    source: str
    """Where the rule comes from: a paper, the contract in ARCHITECTURE.md, or our own reasoning."""

    story: str
    """An example of what goes wrong without the rule."""

    lesson: Lesson
    breaks: str
    """The ID of the failure that occurs without the rule. See `OUTCOMES`."""

    found_by: FoundBy
    test: str
    """The pytest node ID of a test that fails without the rule."""

    classes: tuple[str, ...] = ()
    """The single-decree mutants, such as `roles.AdoptsTheLowest`. Empty for log-only rules."""

    log_classes: tuple[str, ...] = ()
    bounds: Mapping[str, Any] = field(default_factory=dict[str, Any], hash=False)
    """The bounds in which the explorer finds the mutant: arguments of `Bounds` or `LogBounds`."""

    beliefs: tuple[tuple[str, str], ...] = ()
    """The common misconceptions that the rule contradicts, each with its ID."""

    note: str = ""
    way: Way | None = None
    reported_as: str = ""
    """The invariant that a simulated log usually violates in place of `breaks`, if any.

    A run ends at its first violation, such as a broken promise, before two values are chosen.
    """

    @property
    def is_of_a_log(self) -> bool:
        """Whether the rule applies only to logs, not to a single decision."""
        return not self.classes

    @property
    def mutant(self) -> str:
        """The name of the class or classes that break the rule."""
        return ", ".join(name.rpartition(".")[2] for name in self.classes or self.log_classes)

    @cached_property
    def scenario(self) -> str | None:
        """The file in `scenario/files` that shows the failure, or None."""
        name = f"break-{self.id}.scenario"
        return name if (files("paxos.proof.scenario") / "files" / name).is_file() else None

    @property
    def shown_by(self) -> str | None:
        """The arguments of a `paxos` command that reproduces the failure, or None."""
        if self.scenario is not None:
            return f"replay {self.scenario.removesuffix('.scenario')}"
        if self.found_by is FoundBy.EXPLORER:
            return f"explore --break {self.id}"
        if self.found_by is FoundBy.SIMULATOR:
            return self._simulation("--kind log " if self.is_of_a_log else "")
        return None

    @property
    def shown_in_a_log_by(self) -> str | None:
        """Like `shown_by`, but for the log mutant of a single-decree rule."""
        return self._simulation("--kind log ") if self.classes and self.log_classes else None

    def _simulation(self, kind: str) -> str:
        return f"sim {kind}--break {self.id} --seeds 2000 --until-failure"
