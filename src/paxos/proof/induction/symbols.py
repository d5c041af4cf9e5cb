"""Symbolic execution: running ordinary Python code on all inputs at once.

A symbol stands for any value, number or node ID. When code compares symbols, both answers are
possible. So the code runs again for each sequence of answers, which is called a path.

A symbol never guesses. Every operation that it cannot answer exactly is recorded in the path, and
the proof fails unless that path is impossible.
"""

import operator
import sys
from abc import abstractmethod
from collections.abc import Callable, Iterator, Sequence
from types import FrameType
from typing import Any, Literal, NoReturn, TypeAlias

from paxos.messages import Absent, ProposalID, flaw_in
from paxos.proof.induction.formulas import (
    FALSE,
    ID,
    TRUE,
    Term,
    equal,
    integer,
    less,
    not_,
    plus,
)
from paxos.proof.induction.state import NONE, node_named
from paxos.quorum import Quorums

_Order: TypeAlias = Literal["equal", "below", "above"]

MAX_CHOICES = 200
"""The limit for one path. Only a loop whose length depends on a symbol comes near it."""


class NotModeledError(Exception):
    """The code does something that the proof cannot follow."""


class Path:
    """One run of a step: its choices, and what they imply about the variables."""

    def __init__(self, members: Sequence[str], replayed: Sequence[int]) -> None:
        self.members = members
        self.facts: list[Term] = []
        self.unsupported: str | None = None
        """The first operation that had no exact answer."""

        self.alternatives: list[list[int]] = []
        """The choices that lead to paths which branch off this one."""

        self._replayed = replayed
        self._choices: list[int] = []
        self._answers = {TRUE: True, FALSE: False}

    def assume(self, fact: Term) -> None:
        """Restrict the path to the states in which a fact holds."""
        self.facts.append(fact)

    def choose[T](self, options: Sequence[T]) -> T:
        """Return one of the options. Other paths return the others."""
        depth = len(self._choices)
        if depth >= MAX_CHOICES:
            self.refuse(f"it makes more than {MAX_CHOICES} comparisons in one call")
        if depth < len(self._replayed):
            index = self._replayed[depth]
        else:
            index = 0
            self.alternatives += [[*self._choices, other] for other in range(1, len(options))]
        self._choices.append(index)
        return options[index]

    def branch(self, condition: Term) -> bool:
        """Return whether a condition holds on this path. Another path gets the opposite answer."""
        if condition not in self._answers:
            answer = self.choose((True, False))
            self._answers[condition] = answer
            self.assume(condition if answer else not_(condition))
        return self._answers[condition]

    def taint(self, reason: str) -> None:
        """Record that the result of this path cannot be trusted."""
        self.unsupported = self.unsupported or reason

    def refuse(self, reason: str) -> NoReturn:
        """End the path. It stays tainted even if the code catches the exception."""
        self.taint(reason)
        raise NotModeledError(reason)


def all_paths[T](members: Sequence[str], run: Callable[[Path], T]) -> Iterator[T]:
    """Call `run` once for each sequence of choices that it can make."""
    pending: list[list[int]] = [[]]
    while pending:
        path = Path(members, pending.pop())
        result = run(path)
        pending += path.alternatives
        yield result


class Symbol:
    """A stand-in that supports no operation. Subclasses add those that they can answer exactly."""

    __slots__ = ("path", "term")

    noun = "a field that is not modeled"

    def __init__(self, path: Path, term: Term) -> None:
        self.path = path
        self.term = term

    def __getattribute__(self, name: str) -> Any:
        _refuse(self, "isinstance()" if name == "__class__" else f"the attribute {name}")

    def __hash__(self) -> int:
        # `flaw_in` only asks whether a vote is hashable, which is required of every value.
        if _caller().f_code is not flaw_in.__code__:
            _refuse(self, "hash()")
        return 0

    def __repr__(self) -> str:
        # Let the code go on: if the text is for an exception, that is the better thing to report.
        path_of(self).taint(f"it converts {type(self).noun} to text")
        return "..."

    def __format__(self, specification: str) -> str:
        return repr(self)


def path_of(symbol: Symbol) -> Path:
    """Return the path to which a symbol belongs."""
    path: Path = object.__getattribute__(symbol, "path")
    return path


def term_of(symbol: Symbol) -> Term:
    """Return the term for which a symbol stands."""
    term: Term = object.__getattribute__(symbol, "term")
    return term


def _refuse(symbol: Symbol, operation: str) -> NoReturn:
    path_of(symbol).refuse(f"it applies {operation} to {type(symbol).noun}")


def _caller() -> FrameType:
    """Return the code that asks for a hash. Most code could use one to skip a comparison."""
    return sys._getframe(2)  # pyright: ignore[reportPrivateUsage] - it is documented


def _refusing(operation: str) -> Callable[..., NoReturn]:
    def method(symbol: Symbol, *_: object) -> NoReturn:
        _refuse(symbol, operation)

    return method


def _refuse_all_operations() -> None:
    """Make each operator name itself in the failure. Any that is missing raises `TypeError`."""
    operations = {"eq": "==", "ne": "!=", "lt": "<", "le": "<=", "gt": ">", "ge": ">="}
    operations |= {"getitem": "indexing", "contains": "`in`", "call": "a call"}
    for function in ("bool", "len", "iter", "int", "float", "abs"):
        operations[function] = f"{function}()"
    for name in ("add", "sub", "mul", "truediv", "floordiv", "mod", "pow", "and", "or", "xor"):
        operations[name] = "arithmetic"
        operations[f"r{name}"] = "arithmetic"
    for name in ("neg", "lshift", "rshift", "index"):
        operations[name] = "arithmetic"
    for name, operation in operations.items():
        setattr(Symbol, f"__{name}__", _refusing(operation))


_refuse_all_operations()


class SymbolicValue(Symbol):
    """Any value. Values are opaque, so it can only be compared for equality."""

    __slots__ = ()
    __hash__ = Symbol.__hash__

    noun = "a value"

    def __eq__(self, other: object) -> bool:
        if type(other) is Absent:
            return False
        path = path_of(self)
        return path.branch(equal(term_of(self), value_term(path, other)))

    def __ne__(self, other: object) -> bool:
        return not self == other


class _Ordered:
    """The six comparison operators, in terms of `_compare`."""

    __slots__ = ()

    @abstractmethod
    def _compare(self, other: object, relation: _Order) -> bool:
        """Whether `self` is equal to, below or above `other`."""

    def __eq__(self, other: object) -> bool:
        return type(self)._compare(self, other, "equal")

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __lt__(self, other: object) -> bool:
        return type(self)._compare(self, other, "below")

    def __gt__(self, other: object) -> bool:
        return type(self)._compare(self, other, "above")

    def __le__(self, other: object) -> bool:
        return not self > other

    def __ge__(self, other: object) -> bool:
        return not self < other

    __hash__: Any  # each subclass restores the one that `__eq__` removes


class _IDPart(_Ordered, Symbol):
    """The number or the node ID in a `ProposalID`."""

    __slots__ = ()
    __hash__ = Symbol.__hash__

    stands_for: type

    def __getattribute__(self, name: str) -> Any:
        if name == "__class__":  # for `isinstance`
            return type(self).stands_for
        return Symbol.__getattribute__(self, name)

    def _compare(self, other: object, relation: _Order) -> bool:
        path = path_of(self)
        convert = number_term if type(self).stands_for is int else node_term
        left = term_of(self)
        right = convert(path, other)
        if relation == "equal":
            return path.branch(equal(left, right))
        return path.branch(less(left, right) if relation == "below" else less(right, left))


class SymbolicNumber(_IDPart):
    """Any ballot number."""

    __slots__ = ()

    noun = "a ballot number"
    stands_for = int

    def __bool__(self) -> bool:
        return self != 0

    def __add__(self, other: object) -> SymbolicNumber:
        path = path_of(self)
        return SymbolicNumber(path, plus(term_of(self), number_term(path, other)))

    __radd__ = __add__


class SymbolicNodeID(_IDPart):
    """The ID of any node, whether it is a member or not."""

    __slots__ = ()

    noun = "a node ID"
    stands_for = str


class SymbolicNonmember(SymbolicNodeID):
    """The ID of any node that is not a member."""

    __slots__ = ()

    def __hash__(self) -> int:
        # With any hash, it is correctly not found among the members. Other quorums may contain it.
        caller = _caller()
        if caller.f_code is not Quorums.is_member.__code__:
            _refuse(self, "hash()")
        if caller.f_locals["self"].members != tuple(path_of(self).members):
            path_of(self).refuse("it looks up a sender in quorums that have other members")
        return 0


class SymbolicID(_Ordered, ProposalID):
    """A `ProposalID` of symbols. A plain one works too, but forks up to five ways, not two."""

    __slots__ = ()
    __hash__ = ProposalID.__hash__

    def _compare(self, other: Any, relation: _Order) -> bool:
        number: Any = self.number
        if not has_type(other, ProposalID, SymbolicID) or type(number) is not SymbolicNumber:
            compare = {"equal": operator.eq, "below": operator.lt, "above": operator.gt}[relation]
            return bool(compare(ProposalID(*self), other))
        path = path_of(number)
        left = id_term(path, self)
        right = id_term(path, other)
        if relation == "equal":
            return path.branch(left.equals(right))
        return path.branch(left.below(right) if relation == "below" else right.below(left))


def symbolic_id(path: Path, id: ID) -> ProposalID:
    """Return the symbol for an ID."""
    number: Any = SymbolicNumber(path, id.number)
    node_id: Any = SymbolicNodeID(path, id.node)
    return SymbolicID(number, node_id)


# From Python objects back to terms. Anything unexpected ends the path.


def has_type(found: object, *kinds: type) -> bool:
    """Whether an object has exactly one of these types. A subclass could behave differently."""
    return type(found) in kinds


def value_term(path: Path, value: object) -> Term:
    """Return the term for a value."""
    if type(value) is SymbolicValue:
        return term_of(value)
    if value is None:
        return NONE
    refuse_object(path, value, "a value that was proposed")


def number_term(path: Path, number: object) -> Term:
    """Return the term for a ballot number."""
    if type(number) is SymbolicNumber:
        return term_of(number)
    if type(number) is int:
        return integer(number)
    refuse_object(path, number, "a ballot number")


def node_term(path: Path, node_id: object) -> Term:
    """Return the term for a node ID."""
    if type(node_id) is SymbolicNodeID or type(node_id) is SymbolicNonmember:
        return term_of(node_id)
    if type(node_id) is str and node_id in path.members:
        return node_named(node_id)
    if type(node_id) is str and not node_id:
        return "0"
    refuse_object(path, node_id, "the ID of a member")


def id_term(path: Path, id: Any) -> ID:
    """Return the terms for a `ProposalID`."""
    if not has_type(id, ProposalID, SymbolicID):
        refuse_object(path, id, "a ProposalID")
    return ID(number_term(path, id.number), node_term(path, id.node_id))


def refuse_object(path: Path, found: object, expected: str) -> NoReturn:
    """End the path, because the code has produced something that is not modeled."""
    kind = type(found)
    if issubclass(kind, Symbol):
        text = kind.noun
    elif found is None or kind in (str, int, bool, Absent):
        text = repr(found)
    else:
        text = f"an object of type {kind.__name__}"
    path.refuse(f"it uses {text} where the proof expects {expected}")
