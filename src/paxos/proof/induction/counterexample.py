"""Turns the solver's solution into a small state that a person can read.

The solver may pick any numbers, and any set of messages. So it is asked again, with wishes for
small numbers and few messages, and the wishes that cannot be met are dropped one at a time.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import product
from typing import Any, TypeAlias

from msgspec import Struct
from msgspec.structs import astuple

from paxos.messages import ProposalID
from paxos.node import Phase
from paxos.proof.induction.formulas import (
    ID,
    NO_ID,
    Term,
    and_,
    at_most,
    equal,
    for_all,
    implies,
    integer,
    kind_of,
    less,
    not_,
    or_,
    variable,
)
from paxos.proof.induction.solver import Solver
from paxos.proof.induction.state import (
    NONE,
    PHASES,
    LearnerState,
    Maybe,
    ProposerState,
    Relation,
    State,
    node_named,
)
from paxos.proof.induction.steps import Transition
from paxos.proof.induction.symbols import (
    SymbolicNodeID,
    SymbolicNonmember,
    SymbolicNumber,
    SymbolicValue,
    has_type,
    term_of,
)

Row: TypeAlias = tuple[Term, ...]


@dataclass(frozen=True)
class Example:
    """A state in which all lemmas hold, and a step that breaks a claim."""

    before: dict[str, str]
    """The roles and the messages that were sent, by name."""

    actor: str | None
    """The role that takes the step, as a key of `before`."""

    arguments: tuple[str, ...]

    after: dict[str, str]
    """The entries of `before` that the step changes."""


def describe(
    solver: Solver, members: Sequence[str], before: State, transition: Transition
) -> Example:
    """Describe a small solution of the solver's assumptions, which must have one.

    Terms are text, and a variable's name starts with its kind, such as `number.` or `flag.`.
    """
    variables = solver.variables
    ids: list[ID] = []
    for number_variable in _of_kind("number", variables):
        id = ID.named(number_variable.removeprefix("number."))
        if id.node in variables:  # an ID is a number and a node with the same name
            ids.append(id)

    # Allow only the messages whose IDs and values occur in the variables or in the new state. The
    # lemmas hold for all IDs and values, so they still hold without the other messages. And a
    # solver that has infinitely many messages to choose from may give up.
    known_ids = [*ids, *_ballots_and_promises(transition.after)]
    for relation in before.relations:
        solver.assume(_contains_only(relation, known_ids, _of_kind("value", variables)))

    # Prefer a solution with small numbers, and then fix every variable at its value.
    any_value = variable("value", "any")
    # Nothing was proposed with the empty ID, which stands for no ballot.
    has_real_ids = for_all([any_value], not_(before.proposed(NO_ID, any_value)))
    _wish(
        solver, label="variable", wishes=[has_real_ids, *_small_variables(variables, ids, members)]
    )
    solution = {name: solver.evaluate(name) for name in variables}
    for name, number in solution.items():
        if kind_of(name) == "flag":
            solver.assume(name if number else not_(name))
        else:
            solver.assume(equal(name, integer(number)))

    solver.is_satisfiable()  # solve again, so that `evaluate` has a solution to read
    writer = _Writer(solver, members)
    writer.include(known_ids, variables)
    # Prefer a solution with few messages. A relation has one row for each message that was sent.
    absences: list[str] = []
    for relation in before.relations:
        absences += [not_(relation.has(*row)) for row in writer.possible_rows(relation)]
    _wish(solver, label="row", wishes=absences)

    old = writer.state(before)
    new = writer.state(transition.after)
    arguments = tuple(writer.argument(argument) for argument in transition.arguments)
    changed = {name: text for name, text in new.items() if text != old.get(name)}
    actor = writer.actor(before, transition)
    return Example(before=old, actor=actor, arguments=arguments, after=changed)


def _ballots_and_promises(state: State) -> list[ID]:
    return [state.proposer.ballot, *(acceptor.promised for acceptor in state.acceptors)]


def _contains_only(relation: Relation, ids: Sequence[ID], values: Sequence[Term]) -> Term:
    """Return the claim that each row of the relation consists of these IDs and values."""
    id_count, has_value = divmod(relation.width, 2)  # an ID takes two columns, a value one
    row: list[Term] = []
    conditions: list[Term] = []
    for index in range(id_count):
        any_id = ID.named(f"any{index}")
        row += any_id
        conditions.append(or_(*(any_id.equals(id) for id in ids)))
    if has_value:
        any_value = variable("value", "any")
        row.append(any_value)
        conditions.append(or_(*(equal(any_value, value) for value in values)))
    return for_all(row, implies(relation.has(*row), and_(*conditions)))


def _small_variables(
    variables: Sequence[Term], ids: Sequence[ID], members: Sequence[str]
) -> Iterator[Term]:
    """Yield the constraints that make an example easy to read, the most important first."""
    # Terms are text, so "0" is the number 0. As a node, it is the empty node ID.
    for id in ids:  # an ID is either empty, or has a positive number and a node
        yield or_(id.equals(NO_ID), and_(less("0", id.number), less("0", id.node)))
    for value in _of_kind("value", variables):
        yield and_(less(NONE, value), at_most(value, "2"))  # at most two values, and not None
    for node in _of_kind("node", variables):
        yield or_(equal(node, "0"), *(equal(node, node_named(member)) for member in members))
    for limit in ("3", "2", "1", "0"):  # tighter limits come later, so they are given up first
        for number in _of_kind("number", variables):
            yield at_most(number, limit)
    # Prefer initial values, which the description mostly omits.
    for flag in _of_kind("flag", variables):
        yield not_(flag)
    for phase in _of_kind("phase", variables):
        yield equal(phase, PHASES[Phase.IDLE])


def _of_kind(kind: str, variables: Sequence[Term]) -> list[Term]:
    return [name for name in variables if kind_of(name) == kind]


def _wish(solver: Solver, label: str, wishes: Sequence[Term]) -> None:
    """Find a solution that meets many of the wishes. Of two that conflict, it meets the first."""
    flags = [variable("flag", f"wish.{label}.{index}") for index in range(len(wishes))]
    solver.assume(and_(*map(implies, flags, wishes)))
    flags = [flag for flag in flags if flag in solver.variables]
    while not solver.is_satisfiable(flags):
        flags.remove(max(solver.conflicting_flags(), key=flags.index))


class _Writer:
    """Writes the terms of a state as text, with the values that they have in the solution."""

    def __init__(self, solver: Solver, members: Sequence[str]) -> None:
        self._evaluate = solver.evaluate
        self._members = members
        self._node_names = {solver.evaluate(node_named(member)): member for member in members}
        self._value_names = {0: "None"}
        self._ids: list[Row] = []
        self._values: list[Row] = []

    def include(self, ids: Sequence[ID], variables: Sequence[Term]) -> None:
        """Set the IDs and values that messages may contain."""
        pairs = {(self._evaluate(id.number), self._evaluate(id.node)) for id in ids}
        self._ids = [(integer(number), integer(node)) for number, node in sorted(pairs)]
        values = {self._evaluate(name) for name in _of_kind("value", variables)}
        self._values = [(integer(value),) for value in sorted(values)]

    def possible_rows(self, relation: Relation) -> Iterator[Row]:
        """Yield every row that a relation could have: up to two IDs, and maybe a value."""
        id_count, value_count = divmod(relation.width, 2)
        for parts in product(*[self._ids] * id_count, *[self._values] * value_count):
            yield tuple(term for part in parts for term in part)

    def state(self, state: State) -> dict[str, str]:
        """Describe each role, and what was sent."""
        lines: dict[str, str] = {}
        for member, acceptor in zip(self._members, state.acceptors, strict=True):
            promised = self._id(acceptor.promised)
            accepted = self._maybe(acceptor.accepted)
            lines[f"acceptor {member}"] = f"promised {promised}, accepted {accepted}"
        for proposer in state.proposers:
            lines[f"proposer {self._node(proposer.node)}"] = self._describe_proposer(proposer)
        lines["learner"] = self._learner(state.learner)
        lines["requested"] = ", ".join(self._rows(state.requests))
        lines["Accept"] = ", ".join(self._rows(state.accepts))
        for member, acceptor in zip(self._members, state.acceptors, strict=True):
            promises = [*self._rows(acceptor.empty_promises), *self._rows(acceptor.promises)]
            lines[f"Promise from {member}"] = ", ".join(promises)
            lines[f"Accepted from {member}"] = ", ".join(self._rows(acceptor.votes))
        lines["Chosen"] = ", ".join(self._rows(state.announcements))
        return {name: text for name, text in lines.items() if text}

    def actor(self, state: State, transition: Transition) -> str | None:
        """Name the roles that take a step."""
        names = {
            "acceptor": f"acceptor {transition.member}",
            "proposer": f"proposer {self._node(state.proposer.node)}",
            "learner": "learner",
        }
        return ", ".join(names[role] for role in transition.actors) or None

    def argument(self, argument: Any) -> str:
        """Describe an argument of a method."""
        if has_type(argument, SymbolicValue):
            return self._value(term_of(argument))
        if has_type(argument, SymbolicNumber):
            return str(self._evaluate(term_of(argument)))
        if has_type(argument, SymbolicNodeID, SymbolicNonmember):
            return self._node(term_of(argument))
        if isinstance(argument, ProposalID):
            number, node = map(self.argument, argument)
            return "none" if number == "0" else f"{number}.{node}"
        if isinstance(argument, Struct):
            fields = [self.argument(field) for field in astuple(argument)]
            return f"{type(argument).__name__}({', '.join(fields)})"
        return argument if isinstance(argument, str) else repr(argument)

    def _describe_proposer(self, proposer: ProposerState) -> str:
        """Describe a proposer, omitting the fields that still have their initial values."""
        phase_index = self._evaluate(proposer.phase)
        phase = tuple(Phase)[phase_index]
        parts = [phase.value]
        if not self._evaluate(proposer.ballot.equals(NO_ID)):
            parts.append(f"ballot {self._id(proposer.ballot)}")
            parts.append(f"saved number {self._evaluate(proposer.saved)}")
        if self._evaluate(proposer.has_value):
            parts.append(f"value {self._value(proposer.value)}")
        replies = {"promised": proposer.promised_by, "refused": proposer.refused_by}
        for verb, flags in replies.items():  # one flag for each member
            pairs = zip(self._members, flags, strict=True)
            repliers = [member for member, flag in pairs if self._evaluate(flag)]
            if repliers:
                parts.append(f"{verb} by {'+'.join(repliers)}")
        proposals = {"adopted": proposer.adopted, "proposal": proposer.proposal}
        for name, optional_proposal in proposals.items():
            if self._evaluate(optional_proposal.exists):
                parts.append(f"{name} {self._maybe(optional_proposal)}")
        if not self._evaluate(proposer.highest_seen.equals(NO_ID)):
            parts.append(f"highest seen {self._id(proposer.highest_seen)}")
        return ", ".join(parts)

    def _learner(self, learner: LearnerState) -> str:
        parts = [f"chosen {self._maybe(learner.chosen)}"]
        for member, vote in zip(self._members, learner.votes, strict=True):
            if self._evaluate(vote.exists):
                parts.append(f"counts {self._maybe(vote)} from {member}")
        return ", ".join(parts)

    def _rows(self, relation: Relation) -> Iterator[str]:
        for row in self.possible_rows(relation):
            if self._evaluate(relation.has(*row)):
                yield self._row(row)

    def _row(self, row: Row) -> str:
        if len(row) == 1:
            return self._value(row[0])
        id = self._id(ID(*row[:2]))
        if len(row) == 2:
            return id
        if len(row) == 3:
            return f"({id} {self._value(row[2])})"
        return f"{id} reporting {self._row(row[2:])}"

    def _maybe(self, maybe: Maybe) -> str:
        return self._row((*maybe.id, maybe.value)) if self._evaluate(maybe.exists) else "nothing"

    def _id(self, id: ID) -> str:
        if self._evaluate(id.equals(NO_ID)):
            return "none"
        return f"{self._evaluate(id.number)}.{self._node(id.node)}"

    def _node(self, node: Term) -> str:
        nonmembers = len(self._node_names) - len(self._members)
        return self._node_names.setdefault(self._evaluate(node), f"X{nonmembers + 1}")

    def _value(self, value: Term) -> str:
        return self._value_names.setdefault(self._evaluate(value), f"v{len(self._value_names)}")
