"""The invariants of a log: a `Witness` checks each new fact against the earlier ones.

A fact about a log is a message that a node sent, or an entry that it learned. The explorer caches
each verdict, so the invariants also declare which earlier facts a verdict depends on.
"""

from msgspec.structs import replace

from paxos.immutable import Immutable
from paxos.log.entries import NO_OP, Change, Commands, Entry
from paxos.log.messages import (
    AcceptedIn,
    AcceptIn,
    ChosenBelow,
    Decisions,
    PromiseFrom,
    text_of_entry,
)
from paxos.messages import Binding, Proposal
from paxos.proof.scenario.invariants import (
    DURABLE_FIRST,
    INVARIANTS,
    WITHIN_THE_WINDOW,
    Invariant,
    about,
)
from paxos.proof.scenario.log_checker import Witness, too_early
from paxos.proof.verify.log_bounds import LogBounds, identity_of
from paxos.proof.verify.verdicts import AnyFact, MembersSaved, Rulebook
from paxos.quorum import Quorums


class LearnedIn(Immutable):
    """The fact that a node considers a proposal chosen in a slot."""

    node_id: str
    slot: int
    proposal: Proposal[Entry[str]]


class Left(Immutable):
    """The fact that a node reports `Removed`, because these quorums decide from slot `start` on."""

    node_id: str
    start: int
    quorums: Quorums


FRESH_READS = Invariant(
    "reads-are-fresh",
    "A read reflects every slot that any node had applied when the read arrived.",
    "paxos.log.reads",
    "A read that follows a write is answered.",
)

SAFE_REMOVAL = Invariant(
    "removed-is-free",
    "A removed member leaves only after each phase-1 quorum of the new members has a disk with all "
    "earlier slots.",
    "Viewstamped Replication Revisited, section 7",
    "A removed member learns that it is no longer needed.",
    kinds=(Left,),
)

BELIEVED = Invariant(
    "says-what-it-believes",
    "A node reports an entry as chosen to others only if it knows that itself.",
    "PMS 2.3: a learner finds out that a proposal was accepted by a majority",
    "A node sends a chosen entry to another one.",
)
"""`LogModel` checks this invariant and `IN_ORDER` directly, without a `Witness`."""

_BASE = {invariant.id: invariant for invariant in INVARIANTS}

OF_A_LOG: tuple[Invariant, ...] = (
    replace(_BASE["agreement"], kinds=(AcceptedIn, LearnedIn)),
    replace(_BASE["one-value-an-id"], kinds=(AcceptIn, AcceptedIn)),
    replace(_BASE["promise-kept"], kinds=(AcceptedIn,)),
    replace(_BASE["promise-tells-all"], kinds=(PromiseFrom,)),
    Invariant(
        "learns-what-is-chosen",
        "A node reports an entry as chosen only if a quorum of the slot's members voted "
        "for it in one ballot.",
        "PMS 2.1; 3",
        "A node learns an entry.",
        kinds=(LearnedIn, Decisions),
    ),
    Invariant(
        "chosen-below-is-chosen",
        "If a leader announces that a range of slots is chosen, it is, and the leader's own"
        " proposals in that range are the chosen entries.",
        "PMS 3; a vote in another ballot may be for a different entry",
        "A leader reports how far the log is chosen.",
        kinds=(ChosenBelow,),
    ),
    replace(WITHIN_THE_WINDOW, sometimes="A leader proposes a window ahead.", kinds=(AcceptIn,)),
    Invariant(
        "promises-allow-it",
        "A proposer has the promises of a quorum for the slot, and proposes the highest vote "
        "that they report.",
        "PMS 2.2, P2c; 3",
        "A new leader adopts a reported entry in a slot other than the first.",
        kinds=(AcceptIn,),
    ),
    Invariant(
        "validity",
        "Only no-ops and requested entries are proposed.",
        "PMS 2.1: only a value that has been proposed may be chosen; 3",
        "A hole is filled by a no-op.",
        kinds=(AcceptIn,),
    ),
    replace(DURABLE_FIRST, kinds=(Binding,)),
)
"""All invariants of a log that a `Witness` checks."""


class LogRulebook(Rulebook):
    """The invariants of a log."""

    invariants = (*OF_A_LOG, SAFE_REMOVAL)

    def __init__(self, bounds: LogBounds) -> None:
        self._bounds = bounds

    def judge(self, before: list[AnyFact], new: AnyFact) -> tuple[dict[str, str], set[str]]:
        """Replay the earlier facts to a new witness, then check the new fact."""
        if isinstance(new, Left):
            return _check_removal(before, new), set()
        messages = [fact for fact in before if not isinstance(fact, MembersSaved)]
        broken: dict[str, str] = {}
        witness = Witness(self._bounds.initial, self._bounds.window, broken.setdefault)
        for fact in sorted(messages, key=_order):
            _show(witness, fact)
        broken.clear()
        _show(witness, new)
        if isinstance(about(new), AcceptIn) and not self._is_wanted(new.message.proposal.value):
            entry = text_of_entry(new.message.proposal.value)
            broken["validity"] = f"{new.sender} proposes {entry}, which was never requested"
        return broken, witness.reached

    def depends(self, new: AnyFact, old: AnyFact) -> bool:
        """Whether the verdict on a new fact may depend on this older one.

        The verdict is the result of checking the invariants. It is cached, so a needless True is
        safe, but a wrong False is not.
        """
        if isinstance(new, Left) or isinstance(old, MembersSaved):
            return isinstance(new, Left) and isinstance(old, MembersSaved)
        new_message = about(new)  # the message that was sent, or the fact itself
        old_slot = int(old.message.slot)
        bounds = self._bounds
        has_same_sender = old.sender == getattr(new, "sender", None)
        # Each case either decides, or sets `first` and `last` to the slots of the new fact.
        match new_message, old.message:
            case AcceptIn(_, proposal), PromiseFrom(ballot):  # a proposal rests on its promises
                return bool(proposal.id == ballot)
            case _, PromiseFrom():  # a vote must respect the promises of its sender
                return isinstance(new_message, AcceptedIn) and has_same_sender
            case ChosenBelow(_, below), _:  # a claim about all earlier slots
                return old_slot < below
            case PromiseFrom(_, first, end), _:  # a promise must report its sender's votes
                return has_same_sender and first <= old_slot < end
            case Decisions(first, proposals), _:
                last = first + len(proposals) - 1
            case _:
                first = last = int(new_message.slot)
        if first <= old_slot <= last:
            return True
        # Slots at least a window earlier determine the members, and whether a leader may propose.
        earlier_slots_matter = bool(bounds.changes) or isinstance(new_message, AcceptIn)
        return earlier_slots_matter and old_slot <= last - bounds.window

    def too_early(self, sent: AnyFact) -> str | None:
        """Describe the violation if a message reports state that is not on its sender's disk."""
        return None if sent.disk is None else too_early(sent.sender, sent.message, sent.disk)

    def _is_wanted(self, entry: Entry[str]) -> bool:
        """Whether this entry was requested, or is a no-op."""
        bounds = self._bounds
        match entry:
            case Commands(batch):
                asked = {c for node_id in bounds.proposers for c in bounds.commands(node_id)}
                return set(batch) <= asked
            case Change(configuration):
                wanted = [set(members) for members in bounds.changes]
                return {member.node_id for member in configuration.members} in wanted
            case _:
                return entry == NO_OP


def _check_removal(before: list[AnyFact], left: Left) -> dict[str, str]:
    """Return a violation if the new members could still need the node that has left."""
    saves = [fact for fact in before if isinstance(fact, MembersSaved)]
    saved_by = sorted({save.node_id for save in saves if save.start >= left.start})
    if left.quorums.blocks_phase1(saved_by):
        return {}
    sentence = f"{left.node_id} leaves before enough members have saved slot {left.start - 1}"
    return {SAFE_REMOVAL.id: sentence}


def _order(fact: AnyFact) -> tuple[bool, int]:
    """Return a sort key that puts proposals before votes, and each in slot order."""
    return isinstance(fact.message, AcceptedIn), fact.message.slot


def _show(witness: Witness, fact: AnyFact) -> None:
    if isinstance(fact, LearnedIn):
        witness.check_chosen(fact.node_id, fact.slot, fact.proposal)
    else:
        witness.check_message(identity_of(fact.sender), fact.message)
