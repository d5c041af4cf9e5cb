"""Logical formulas, as text in SMT-LIB, the input language of solvers.

Text is cheap to build, compare and hash, which matters because a proof visits thousands of paths.
The name of a variable starts with its kind, so a formula needs no separate declarations.
"""

import re
from collections.abc import Iterable, Sequence
from typing import Literal, NamedTuple, TypeAlias

Term: TypeAlias = str
"""An integer or Boolean expression."""

Kind: TypeAlias = Literal["flag", "number", "node", "value", "phase"]
"""What a variable stands for. A flag is Boolean, and all others are integers."""

TRUE: Term = "true"
FALSE: Term = "false"

_VARIABLE = re.compile(r"\b(?:flag|number|node|value|phase)\.[\w.]+")


def variable(kind: Kind, name: str) -> Term:
    """Return the variable with this kind and name."""
    return f"{kind}.{name}"


def variables_in(term: Term) -> list[Term]:
    """Return the variables that occur in a term, each once."""
    return list(dict.fromkeys(_VARIABLE.findall(term)))


def kind_of(name: Term) -> str:
    """Return the kind of a variable."""
    return name.partition(".")[0]


def sort_of(name: Term) -> str:
    """Return the solver's type for a variable."""
    return "Bool" if kind_of(name) == "flag" else "Int"


def integer(number: int) -> Term:
    """Return an integer constant."""
    return str(number) if number >= 0 else f"(- {-number})"


def not_(term: Term) -> Term:
    """Return the negation."""
    if term == TRUE:
        return FALSE
    if term == FALSE:
        return TRUE
    if term.startswith("(not "):
        return term.removeprefix("(not ").removesuffix(")")
    return f"(not {term})"


def and_(*terms: Term) -> Term:
    """Return the conjunction."""
    return _join("and", terms, neutral=TRUE, decisive=FALSE)


def or_(*terms: Term) -> Term:
    """Return the disjunction."""
    return _join("or", terms, neutral=FALSE, decisive=TRUE)


def _join(operator: str, terms: Iterable[Term], neutral: Term, decisive: Term) -> Term:
    parts = [term for term in terms if term != neutral]
    if decisive in parts:
        return decisive
    if not parts:
        return neutral
    if len(parts) == 1:
        return parts[0]
    return f"({operator} {' '.join(parts)})"


def any_of_all(conjunctions: Iterable[Sequence[Term]]) -> Term:
    """Return the claim that all terms of at least one sequence hold.

    Each sequence has the conditions of one path through the code, so many start with the same
    terms. Factoring those out keeps the formula small: (a and b) or (a and c) is a and (b or c).
    """
    # The rest of each sequence, by its first term.
    tails_by_first: dict[Term, list[Sequence[Term]]] = {}
    for terms in conjunctions:
        if not terms:
            return TRUE
        tails_by_first.setdefault(terms[0], []).append(terms[1:])
    tail_claims = {first: any_of_all(rest) for first, rest in tails_by_first.items()}
    parts: list[Term] = []
    for first, rest in tail_claims.items():
        if tail_claims.get(not_(first)) == rest:  # the same follows whether or not `first` holds
            parts.append(rest)
        else:
            parts.append(and_(first, rest))
    distinct_parts = dict.fromkeys(parts)
    return or_(*distinct_parts)


def implies(premise: Term, conclusion: Term) -> Term:
    """Return the implication."""
    return or_(not_(premise), conclusion)


def equal(left: Term, right: Term) -> Term:
    """Return `left == right`."""
    if left == right:
        return TRUE
    if left.isdecimal() and right.isdecimal():
        return FALSE
    return f"(= {min(left, right)} {max(left, right)})"


def less(left: Term, right: Term) -> Term:
    """Return `left < right`."""
    return FALSE if left == right else f"(< {left} {right})"


def at_most(left: Term, right: Term) -> Term:
    """Return `left <= right`."""
    return not_(less(right, left))


def plus(left: Term, right: Term) -> Term:
    """Return `left + right`."""
    return f"(+ {left} {right})"


def for_all(names: Iterable[Term], body: Term) -> Term:
    """Return the claim that `body` holds for all values of these variables."""
    used = variables_in(body)
    bound = " ".join(f"({name} {sort_of(name)})" for name in names if name in used)
    return f"(forall ({bound}) {body})" if bound else body


class ID(NamedTuple):
    """A `ProposalID`. Node IDs are integers here, in the same order, and 0 is the empty one."""

    number: Term
    node: Term

    @classmethod
    def named(cls, name: str) -> ID:
        """Return an arbitrary ID."""
        return cls(variable("number", name), variable("node", name))

    def equals(self, other: ID) -> Term:
        """Return `self == other`."""
        return and_(equal(self.number, other.number), equal(self.node, other.node))

    def below(self, other: ID) -> Term:
        """Return `self < other`, in the order of tuples."""
        breaks_tie = and_(equal(self.number, other.number), less(self.node, other.node))
        return or_(less(self.number, other.number), breaks_tie)

    def at_most(self, other: ID) -> Term:
        """Return `self <= other`."""
        return not_(other.below(self))


NO_ID = ID("0", "0")
"""`NO_PROPOSAL`."""
