"""Checks each step against the invariants, and caches the verdicts.

A step adds facts to those that a state holds as bits. The verdict on a new fact depends on only a
few earlier facts, so there are far fewer verdicts than states.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, TypeAlias

from paxos.immutable import Immutable
from paxos.log.messages import AcceptedIn, AcceptIn, PromiseFrom
from paxos.messages import Accept, Accepted, Promise
from paxos.proof.scenario.invariants import DURABLE_FIRST, INVARIANTS, Fact, Invariant, Moment, Sent
from paxos.proof.verify.memory import Computed
from paxos.quorum import Quorums

AnyFact: TypeAlias = Any  # for a log, a sent message or a `LearnedIn`


class Violation(NamedTuple):
    """The ID of a violated invariant, and a description of the violation."""

    invariant: str
    sentence: str


DECIDES = "decides-when-quiet"
"""The ID of the liveness invariant, which is checked in quiescent states."""

NO_ERROR = Invariant(
    "no-error", "No node's code raises an error, or sends an invalid message.", "", ""
)
"""The invariant that `NodeModel.effect` checks directly."""


class Rulebook:
    """The single-decree invariants. `LogRulebook` has those of a log."""

    invariants = INVARIANTS

    def __init__(self, quorums: Quorums, given: Iterable[Fact]) -> None:
        """Create the rulebook. `given` holds the facts that are true from the start."""
        self._quorums = quorums
        self._given = tuple(given)

    def depends(self, new: AnyFact, old: AnyFact) -> bool:
        """Whether the verdict on a new fact may depend on this older one."""
        return any(invariant.judges(new) and invariant.by(new, old) for invariant in INVARIANTS)

    def judge(self, before: list[AnyFact], new: AnyFact) -> tuple[dict[str, str], set[str]]:
        """Return the invariants that a new fact violates, and the IDs of those it exercises."""
        moment = Moment(self._quorums, [*self._given, *before], new)
        judging = [invariant for invariant in INVARIANTS if invariant.judges(new)]
        found = {invariant.id: invariant.broken_by(moment) for invariant in judging}
        broken = {id: sentence for id, sentence in found.items() if sentence is not None}
        return broken, {invariant.id for invariant in judging if invariant.reached_by(moment)}

    def too_early(self, sent: AnyFact) -> str | None:
        """Describe the violation if a message reports state that is not on its sender's disk."""
        return DURABLE_FIRST.broken_by(Moment(self._quorums, (), sent))


@dataclass(slots=True, eq=False)
class Judgement:
    """The invariant check for one step, and a cache of the states in which it has passed."""

    facts: tuple[Fact, ...] = ()
    bits: Sequence[int] = ()
    """The bit that represents each fact in a state, or 0 if states do not store that fact."""

    wrong: Violation | None = None
    """A violation that does not depend on earlier facts."""

    concern: int = 0
    """A mask of the earlier facts on which the result depends."""

    sound: set[int] = field(default_factory=set[int])
    """The combinations of earlier facts for which the check is known to pass."""


class StepJudge:
    """Checks each step against the invariants, and caches the verdicts."""

    def __init__(self, only: str | None, rules: Rulebook) -> None:
        """Create a checker. `only` is the ID of the only invariant to check, or None for all."""
        self.only = only
        self._rules = rules
        invariants = [invariant for invariant in rules.invariants if only in (None, invariant.id)]
        self._invariants_for = Computed[Fact, list[str]](
            lambda fact: [invariant.id for invariant in invariants if invariant.judges(fact)]
        )
        """A cache of the IDs of the invariants that apply to each fact."""

        self._facts: list[tuple[int, Fact]] = []
        self._judgements: dict[tuple[Fact, ...], Judgement] = {}
        self.reached: set[str] = set()
        self.remembered = 0
        """The bits of all facts on which later verdicts may depend."""

    def remember(self, bit: int, fact: Fact) -> None:
        """Register the bit that represents this fact in states from now on."""
        self._facts.append((bit, fact))
        self.remembered |= bit
        for judgement in self._judgements.values():
            judgement.concern |= self._relevant_bits(judgement.facts, [(bit, fact)])

    def _relevant_bits(self, facts: tuple[Fact, ...], older: Iterable[tuple[int, Fact]]) -> int:
        """Return the bits of the older facts on which the verdict on new ones depends."""
        judged = [fact for fact in facts if self._invariants_for[fact]]
        depends = self._rules.depends
        return sum(bit for bit, old in older if any(depends(new, old) for new in judged))

    def judgement(
        self,
        found: Iterable[Violation],
        sent: Iterable[Sent],
        facts: tuple[Fact, ...],
        bits: Sequence[int],
    ) -> Judgement | None:
        """Return the check for a step, or None if it cannot violate an invariant.

        `found` has the violations from the model itself, and `sent` has each message with its
        sender's disk. `facts` are the facts that the step adds to a state, and `bits` are their
        bits.
        """
        violations = list(found)
        for message in sent:
            reason = self._rules.too_early(message)  # sent before its state was on disk?
            if reason:
                violations.append(Violation(DURABLE_FIRST.id, reason))
        for violation in violations:
            is_checked = self.only in (None, violation.invariant)
            if is_checked or violation.invariant == NO_ERROR.id:  # errors are always reported
                return Judgement(wrong=violation)
        if facts not in self._judgements:
            if not any(self._invariants_for[fact] for fact in facts):
                return None  # no invariant applies to these facts
            # The verdict depends on some older facts, and on which new ones a state already has.
            relevant_bits = self._relevant_bits(facts, older=self._facts)
            for bit in bits:
                relevant_bits |= bit
            self._judgements[facts] = Judgement(facts, bits, concern=relevant_bits)
        return self._judgements[facts]

    def violation(self, judgement: Judgement, state: int) -> Violation | None:
        """Return the violation that a step causes in this state, or None."""
        if judgement.wrong is not None:
            return judgement.wrong
        held = state & judgement.concern
        before = [fact for bit, fact in self._facts if held & bit]
        for fact, bit in zip(judgement.facts, judgement.bits, strict=True):
            if not held & bit:
                if violation := self.broken_by(before, fact):
                    return violation
                before += [fact] if bit else []
        judgement.sound.add(held)
        return None

    def broken_by(self, before: list[Fact], fact: Fact) -> Violation | None:
        """Return the violation that a new fact causes, if any, and record its coverage."""
        judging = self._invariants_for[fact]
        broken, reached = self._rules.judge(before, fact) if judging else ({}, set[str]())
        self.reached |= reached.intersection(judging)
        return next((Violation(id, broken[id]) for id in judging if id in broken), None)


class MembersSaved(Immutable):
    """The fact that a node's disk has all slots below `start`, where new members take over."""

    node_id: str
    start: int


_REMEMBERED = (Promise, Accept, Accepted, PromiseFrom, AcceptIn, AcceptedIn)


def is_remembered(fact: AnyFact) -> bool:
    """Whether a later verdict may depend on `fact`. Only such facts are stored in states."""
    if isinstance(fact, Sent):
        return isinstance(fact.message, _REMEMBERED)
    return isinstance(fact, MembersSaved)
