"""Builds real roles from the terms of a state, and turns them back into terms.

A field such as `Acceptor.accepted` holds either a proposal or a marker, and code tells them apart
with `is`. So reading such a field forks the path. Most methods read few of their fields, and
forking only on the first read keeps the number of paths small.
"""

from collections.abc import Callable
from functools import cache
from typing import Any, NoReturn

from paxos.messages import (
    NO_VALUE,
    NOTHING_ACCEPTED,
    NOTHING_CHOSEN,
    Absent,
    Identity,
    Proposal,
)
from paxos.node import Acceptor, Learner, Node, Phase, Proposer
from paxos.proof.induction.formulas import FALSE, ID, TRUE, Term, equal
from paxos.proof.induction.state import (
    NONE,
    NOTHING,
    PHASES,
    AcceptorState,
    LearnerState,
    Maybe,
    ProposerState,
    some,
)
from paxos.proof.induction.symbols import (
    NotModeledError,
    Path,
    Symbol,
    SymbolicNodeID,
    SymbolicValue,
    has_type,
    id_term,
    node_term,
    refuse_object,
    symbolic_id,
    value_term,
)
from paxos.proof.rules.breakage import Breakage
from paxos.quorum import Quorums


class Deferred(Symbol):
    """The content of a field until the code reads it."""

    __slots__ = ("compute", "results")

    def __init__(self, path: Path, compute: Callable[[], object]) -> None:
        Symbol.__init__(self, path, "")
        self.compute = compute
        self.results: list[object] = []


def resolve(field: object) -> object:
    """Return the content of a field, and compute it if it is deferred."""
    if type(field) is not Deferred:
        return field
    results: list[object] = object.__getattribute__(field, "results")
    if not results:
        compute = object.__getattribute__(field, "compute")
        results.append(compute())
    return results[0]


@cache
def _deferring(kind: type) -> Any:
    """Return a subclass that resolves a deferred field when it is read."""

    def read(role: object, name: str) -> object:
        return resolve(object.__getattribute__(role, name))

    def refuse(*_: object) -> NoReturn:
        raise NotModeledError("it compares or hashes a whole role")

    methods = {"__getattribute__": read, "__eq__": refuse, "__ne__": refuse, "__hash__": refuse}
    return type(kind.__name__, (kind,), methods)


class Roles:
    """Converts between terms and the objects on which the code of one path runs."""

    def __init__(
        self, path: Path, breakage: Breakage, quorums: Quorums, *, tries_none: bool
    ) -> None:
        """With `tries_none`, each value is also tried as `None`, which `is` can tell apart."""
        self.path = path
        self.breakage = breakage
        self.quorums = quorums
        self.tries_none = tries_none

    # From terms to objects.

    def value(self, term: Term) -> Any:
        """Return a value."""
        if self.tries_none and self.path.branch(equal(term, NONE)):
            return None
        return SymbolicValue(self.path, term)

    def proposal(self, id: ID, value: Term) -> Proposal[Any]:
        """Return a proposal."""
        return Proposal(symbolic_id(self.path, id), self.value(value))

    def node_id(self, state: ProposerState) -> Any:
        """Return a proposer's node ID."""
        return SymbolicNodeID(self.path, state.node)

    def identity(self, state: ProposerState) -> Identity:
        """Return the identity of a proposer's node. Only its node ID may be used."""
        unknown: Any = Symbol(self.path, "")
        return Identity(unknown, self.node_id(state), unknown, unknown)

    def acceptor(self, state: AcceptorState) -> Acceptor[Any]:
        """Return an acceptor."""
        acceptor: Acceptor[Any] = self._deferring(Acceptor)(
            promised=symbolic_id(self.path, state.promised),
            accepted=self._defer(lambda: self._maybe(state.accepted, NOTHING_ACCEPTED)),
        )
        return acceptor

    def proposer(self, state: ProposerState) -> Proposer[Any]:
        """Build a real proposer from the terms in `state`.

        A deferred field is computed when the code first reads it, because that may fork the path.
        """
        path = self.path

        def value() -> object:
            return self.value(state.value) if path.branch(state.has_value) else NO_VALUE

        def phase() -> Phase:
            current = path.choose(tuple(Phase))  # forks the path for each phase
            path.assume(state.is_in(current))
            return current

        proposer: Proposer[Any] = self._deferring(Proposer)(
            node_id=self.node_id(state),
            quorums=self.quorums,
            value=self._defer(value),
            ballot=symbolic_id(path, state.ballot),
            phase=self._defer(phase),
            promised_by=self._defer(lambda: self._members(state.promised_by)),
            adopted=self._defer(lambda: self._maybe(state.adopted, NOTHING_ACCEPTED)),
            proposal=self._defer(lambda: self._maybe(state.proposal, NO_VALUE)),
            refused_by=self._defer(lambda: self._members(state.refused_by)),
            highest_seen=symbolic_id(path, state.highest_seen),
        )
        return proposer

    def learner(self, state: LearnerState) -> Learner[Any]:
        """Build a real learner from the terms in `state`.

        A deferred field is computed when the code first reads it, because that may fork the path.
        """

        def votes() -> object:
            counted_votes: list[tuple[str, Proposal[Any]]] = []
            for member, vote in zip(self.path.members, state.votes, strict=True):
                if self.path.branch(vote.exists):
                    counted_votes.append((member, self.proposal(vote.id, vote.value)))
            return tuple(counted_votes)

        learner: Learner[Any] = self._deferring(Learner)(
            quorums=self.quorums,
            votes=self._defer(votes),
            chosen=self._defer(lambda: self._maybe(state.chosen, NOTHING_CHOSEN)),
        )
        return learner

    def node(self, proposer: ProposerState, acceptor: AcceptorState) -> Node[Any]:
        """Return a node, to ask for its durable state. That may not depend on its learner."""

        def unknown() -> NoReturn:
            self.path.refuse("its durable state depends on more than its proposer and acceptor")

        node: Node[Any] = self._deferring(Node)(
            identity=self.identity(proposer),
            quorums=self.quorums,
            proposer=self.proposer(proposer),
            acceptor=self.acceptor(acceptor),
            learner=self._defer(unknown),
            incarnations=self._defer(unknown),
        )
        return node

    def class_for(self, real: type[object]) -> Any:
        """Return the class that is being proved in the place of a library class."""
        return self.breakage.part(real)

    def _deferring(self, real: type) -> Any:
        return _deferring(self.class_for(real))

    def _defer(self, compute: Callable[[], object]) -> Deferred:
        return Deferred(self.path, compute)

    def _maybe(self, maybe: Maybe, marker: Absent) -> Proposal[Any] | Absent:
        return self.proposal(maybe.id, maybe.value) if self.path.branch(maybe.exists) else marker

    def _members(self, flags: tuple[Term, ...]) -> tuple[str, ...]:
        pairs = zip(self.path.members, flags, strict=True)
        return tuple(member for member, flag in pairs if self.path.branch(flag))

    # From objects to terms. Each accepts only what the methods above can build again, because the
    # next step starts from those. A field that is still deferred has not changed.

    def proposal_terms(self, proposal: Any, marker: Absent | None = None) -> Maybe:
        """Return the terms for a proposal, or for the marker that may take its place."""
        if marker is not None and proposal is marker:
            return NOTHING
        if not has_type(proposal, Proposal):
            refuse_object(self.path, proposal, "a Proposal" + (f" or {marker!r}" if marker else ""))
        return some(id_term(self.path, proposal.id), value_term(self.path, proposal.value))

    def acceptor_state(self, acceptor: object, before: AcceptorState) -> AcceptorState:
        """Return the state of an acceptor."""
        fields = self.fields(acceptor, Acceptor)
        after = before._replace(promised=id_term(self.path, fields["promised"]))
        if "accepted" in fields:
            accepted = self.proposal_terms(fields["accepted"], NOTHING_ACCEPTED)
            after = after._replace(accepted=accepted)
        return after

    def proposer_state(self, proposer: object, before: ProposerState) -> ProposerState:
        """Convert a real proposer back into terms. Deferred fields stay as in `before`.

        `path.refuse` and `refuse_object` reject code that the proof cannot model.
        """
        path = self.path
        fields = self.fields(proposer, Proposer)  # omits deferred fields, which have not changed
        if node_term(path, fields["node_id"]) != before.node:
            path.refuse("it changes its node ID")
        # No lemma mentions these two fields, so they are converted only to check their types.
        id_term(path, fields["highest_seen"])
        if "refused_by" in fields:
            self._flags(fields["refused_by"], "refused_by")

        changes: dict[str, Any] = {"ballot": id_term(path, fields["ballot"])}
        if fields.get("value") is NO_VALUE:
            changes["has_value"] = FALSE
        elif "value" in fields:
            changes["has_value"] = TRUE
            changes["value"] = value_term(path, fields["value"])
        if "phase" in fields:
            if type(fields["phase"]) is not Phase:
                refuse_object(path, fields["phase"], "a Phase")
            changes["phase"] = PHASES[fields["phase"]]
        if "promised_by" in fields:
            changes["promised_by"] = self._flags(fields["promised_by"], "promised_by")
        if "adopted" in fields:
            changes["adopted"] = self.proposal_terms(fields["adopted"], NOTHING_ACCEPTED)
        if "proposal" in fields:
            changes["proposal"] = self.proposal_terms(fields["proposal"], NO_VALUE)
        return before._replace(**changes)

    def learner_state(self, learner: object, before: LearnerState) -> LearnerState:
        """Return the state of a learner."""
        fields = self.fields(learner, Learner)
        after = before
        if "votes" in fields:
            after = after._replace(votes=self._votes(fields["votes"]))
        if "chosen" in fields:
            after = after._replace(chosen=self.proposal_terms(fields["chosen"], NOTHING_CHOSEN))
        return after

    def fields(self, role: Any, real: type) -> dict[str, Any]:
        """Check the class and the quorums of a role or node, and return its fields.

        `real` is the library class that `role` plays, which a mutant or a user's class may replace.
        Deferred fields, which still stand for the state before the step, are omitted.
        """
        expected_class = self.class_for(real)
        if not has_type(role, expected_class, _deferring(expected_class)):
            refuse_object(
                self.path, role, f"an instance of {expected_class.__name__}, from type(self)(...)"
            )
        fields: dict[str, Any] = {}
        for name in role.__struct_fields__:
            field = object.__getattribute__(role, name)  # `getattr` would resolve a deferred field
            if type(field) is not Deferred:
                fields[name] = field
        if fields.get("quorums", self.quorums) is not self.quorums:
            self.path.refuse("it changes its quorums")
        return fields

    def _flags(self, members: Any, field: str) -> tuple[Term, ...]:
        """Return, for each member, whether it is in a sorted tuple of members."""
        if not has_type(members, tuple):
            refuse_object(self.path, members, f"a tuple in {field}")
        listed: list[object] = list(members)
        if any(type(member) is not str for member in listed):
            self.path.refuse(f"{field} must list only the names of members")
        if listed != [member for member in self.path.members if member in listed]:
            self.path.refuse(f"{field} lists {listed}, but must list only members, once and sorted")
        return tuple(TRUE if member in listed else FALSE for member in self.path.members)

    def _votes(self, votes: Any) -> tuple[Maybe, ...]:
        if not has_type(votes, tuple):
            refuse_object(self.path, votes, "a tuple in votes")
        for pair in votes:
            if not has_type(pair, tuple) or len(pair) != 2:
                refuse_object(self.path, pair, "a tuple of a member and a Proposal")
        self._flags(tuple(member for member, _ in votes), "votes")
        counted = {member: self.proposal_terms(vote) for member, vote in votes}
        return tuple(counted.get(member, NOTHING) for member in self.path.members)
