"""Classes that try to get a proof that they do not deserve."""

import contextlib
import functools
import random
import sys
import time

import msgspec
import pytest
from msgspec.structs import astuple, replace

from induction.proving import failure_of, name_of
from paxos.errors import ConflictError, MisuseError
from paxos.messages import (
    NO_PROPOSAL,
    NO_VALUE,
    NOTHING_ACCEPTED,
    Accepted,
    Promise,
    Proposal,
    ProposalID,
)
from paxos.node import Acceptor, Learner, Node, Proposer
from paxos.proof.induction.audit import Audit
from paxos.proof.induction.prover import Cause, Settings, prove
from paxos.proof.induction.symbols import NotModeledError, SymbolicValue, all_paths
from paxos.proof.rules.breakage import UNBROKEN, Breakage
from paxos.quorum import Quorums

# The solver.


def test_a_solver_timeout_is_not_a_proof():
    failure = prove(Quorums.majority("ABCDE"), settings=Settings(timeout=0.001)).failure
    assert failure.cause is Cause.UNDECIDED


def test_a_missing_solver_names_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "z3", None)
    with pytest.raises(MisuseError, match=r"plain-paxos\[prove\]"):
        prove(Quorums.majority("A"))


# Operations that a symbol cannot answer.

OPERATIONS = {
    "bool": bool,
    "not": lambda value: not value,
    "len": len,
    "hash": hash,
    "str": str,
    "repr": repr,
    "format": lambda value: f"{value:>3}",
    "percent": lambda value: "%s" % (value,),  # noqa: UP031 - the operation under test
    "int": int,
    "iter": list,
    "isinstance": lambda value: isinstance(value, str),
    "attribute": lambda value: value.upper,
    "hasattr": lambda value: hasattr(value, "upper"),
    "its own term": lambda value: value.term,
    "order": lambda value: value < value,  # noqa: PLR0124 - the operation under test
    "constant": lambda value: value == "tea",
    "reflected constant": lambda value: value in ("tea", "coffee"),
    "set": lambda value: value in {"tea", "coffee"},
    "arithmetic": lambda value: 1 + value,
    "index": lambda value: value[0],
    "call": lambda value: value(),
}


@pytest.mark.parametrize("name", OPERATIONS)
def test_an_operation_on_a_value_taints_the_path_even_if_its_error_is_caught(name):
    def run(path):
        with contextlib.suppress(NotModeledError):
            OPERATIONS[name](SymbolicValue(path, "value.test"))
        return path

    (path,) = all_paths("A", run)
    assert path.unsupported is not None


class IgnoresFalsyValues(Proposer):
    def receive_promise(self, sender, promise):
        if promise.accepted is not NOTHING_ACCEPTED and not promise.accepted.value:
            promise = Promise(promise.id, NOTHING_ACCEPTED)
        return super().receive_promise(sender, promise)


class HasAFavorite(Acceptor):
    def receive_accept(self, accept):
        if str(accept.proposal.value) == "tea":
            return self, Accepted(accept.proposal)
        return super().receive_accept(accept)


class CountsUp(Acceptor):
    def receive_prepare(self, prepare):
        number = 0
        while number != prepare.id.number:
            number += 1
        return super().receive_prepare(prepare)


class LosesItsClass(Acceptor):
    def receive_prepare(self, prepare):
        return Acceptor(self.promised, self.accepted), None


class ComparesItself(Acceptor):
    def receive_prepare(self, prepare):
        return super().receive_prepare(prepare) if self == Acceptor() else (self, None)


class ReturnsNoPair(Acceptor):
    def receive_prepare(self, prepare):
        return self


class VotesInPhaseOne(Acceptor):
    def receive_prepare(self, prepare):
        return self, Accepted(Proposal(prepare.id, None))


class KeepsAListInAField(Acceptor):
    def receive_prepare(self, prepare):
        return replace(self, accepted=[]), None


class InventsAValue(Proposer):
    def propose(self, value):
        return super().propose("tea")


class ChangesItsQuorums(Proposer):
    def propose(self, value):
        return replace(self, quorums=Quorums.majority("Z")), None


class ChangesItsName(Proposer):
    def propose(self, value):
        return replace(self, node_id="A"), None


class TrustsOneNonmember(Learner):
    def receive_accepted(self, sender, accepted):
        return super().receive_accepted("A" if sender == "observer" else sender, accepted)


class TrustsAWitness(Learner):
    def receive_accepted(self, sender, accepted):
        is_witness = Quorums.majority(["witness"]).is_member(sender)
        return super().receive_accepted("A" if is_witness else sender, accepted)


class RecoversAsAnotherNode(Node):
    @classmethod
    def recover(cls, identity, quorums, _durable=None):
        return super().recover(replace(identity, node_id="A"), quorums)


class ChangesItsRouting(Node):
    def handle(self, sender, message):
        return super().handle("A", message)


class SavesByWhatItHasLearned(Node):
    @property
    def durable(self):
        return replace(super().durable, ballot=len(self.learner.votes))


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "reason"),
    [
        (IgnoresFalsyValues, "applies bool() to a value"),
        (HasAFavorite, "converts a value to text"),
        (CountsUp, "more than 200 comparisons"),
        (LosesItsClass, "type(self)"),
        (ComparesItself, "a whole role"),
        (ReturnsNoPair, "the next state, and a message or None"),
        (VotesInPhaseOne, "expects Promise or Nack"),
        (KeepsAListInAField, "type list"),
        (InventsAValue, "uses 'tea'"),
        (ChangesItsQuorums, "changes its quorums"),
        (ChangesItsName, "changes its node ID"),
        (TrustsOneNonmember, "uses 'observer'"),
        (TrustsAWitness, "quorums that have other members"),
        (RecoversAsAnotherNode, "changes its identity"),
        (ChangesItsRouting, "does not cover"),
        (SavesByWhatItHasLearned, "more than its proposer and acceptor"),
    ],
    ids=name_of,
)
def test_code_that_leaves_the_model_is_not_proved(kind, reason):
    failure = failure_of(kind)
    assert failure.cause is Cause.UNSUPPORTED
    assert reason in failure.detail


@pytest.mark.parametrize("field", ["ballot", "promised", "accepted"])
def test_a_durable_state_that_no_store_can_save_is_not_proved(field):
    class SavesAWholeRole(Node):
        @property
        def durable(self):
            return replace(super().durable, **{field: self.acceptor})

    failure = failure_of(SavesAWholeRole)
    assert failure.cause is Cause.UNSUPPORTED
    assert "an object of type Acceptor" in failure.detail


# Code that could tell a symbol from a value, or keep state, without a symbol noticing.

CALLS = []


def count_calls():
    CALLS.append(None)


@functools.cache
def cached():
    return []


def closure_with_state():
    calls = []
    return lambda self: calls.append(None)


def uses_global(_self):
    global CALLS  # noqa: PLW0603 - the statement under test
    CALLS = 1


def uses_import(_self):
    import os

    return os.getpid()


def changes_an_attribute(_self):
    Acceptor.calls = 1


def catches_everything(self):
    try:
        return "tea".startswith(self.accepted.value)
    except Exception:  # noqa: BLE001 - the statement under test
        return False


def catches_a_type_error(self):
    try:
        return "tea".startswith(self.accepted.value)
    except ConflictError, TypeError:
        return False


def swallows_in_finally(self):
    for _ in range(1):
        try:
            "tea".startswith(self.accepted.value)
        finally:
            self = None


def exits(_self):
    raise SystemExit(0)


def matches_none(self):
    match self.accepted.value:
        case None:
            return True


def matches_a_sequence(self):
    match self.accepted.value:
        case []:
            return True


def shadows_a_marker(self):
    marker = NO_VALUE
    return marker, lambda NO_VALUE: self.accepted.value is NO_VALUE  # noqa: N803 - the shadowing under test


_Mangling__calls = CALLS


class Mangling:
    def helper(self):
        return __calls  # noqa: F821 - Python adds the name of the class


HELPERS = {
    "mangled name": Mangling.helper,
    "is on IDs": lambda self: self.promised is NO_PROPOSAL,
    "is on values": lambda self, other: self.accepted.value is other.value,
    "is True": lambda self: self.accepted.value is True,
    "type": lambda self: type(self.accepted.value) == str,  # noqa: E721 - the call under test
    "type of self": lambda self: type(self) == Acceptor,  # noqa: E721 - the call under test
    "id": lambda self: id(self.promised),
    "getattr": lambda self: getattr(self, "promised", None),
    "callable": lambda self: callable(self.accepted.value),
    "special attribute": lambda self: self.promised.__class__,
    "raw fields": lambda self: astuple(self)[1],
    "raw fields of a module": lambda self: msgspec.structs.astuple(self)[1],
    "field through super": lambda self: super(Acceptor, self).accepted,
    "super as an object": lambda self: super(Acceptor, self),
    "weights": lambda self, quorums: quorums._weight_of.clear(),
    "clock": lambda self: time.time(),
    "randomness": lambda self: random.choice((0, 1)),
    "global list": lambda self: len(CALLS),
    "global list in a helper": lambda self: count_calls(),
    "cache": lambda self: cached(),
    "mutable default": lambda self, calls=[]: calls,
    "mutable class attribute": [],
    "tuple with a list": ([],),
    "closure": closure_with_state(),
    "no source": eval("lambda self: 0"),  # noqa: S307 - a function without a file
    "global": uses_global,
    "import": uses_import,
    "attribute assignment": changes_an_attribute,
    "except Exception": catches_everything,
    "except TypeError": catches_a_type_error,
    "finally": swallows_in_finally,
    "SystemExit": exits,
    "case None": matches_none,
    "sequence pattern": matches_a_sequence,
    "shadowed marker": shadows_a_marker,
}


def audit(*classes):
    return Audit(Breakage(classes))


@pytest.mark.parametrize("name", HELPERS)
def test_code_that_symbolic_execution_cannot_observe_is_refused(name):
    with pytest.raises(NotModeledError):
        audit(type("Mine", (Acceptor,), {"_helper": HELPERS[name]}))


def test_a_harmless_helper_passes_the_same_audit():
    def helper(self):
        return msgspec.structs.replace(self, promised=NO_PROPOSAL).accepted is NOTHING_ACCEPTED

    assert not audit(type("Mine", (Acceptor,), {"_helper": helper})).tests_none


MEMBERS = frozenset("AB")

ORDERED_BY_HASH = {
    "set": lambda self, nodes: next(iter(set(nodes))),
    "frozenset": lambda self, nodes: tuple(frozenset(nodes)),
    "display": lambda self, one, other: {one, other}.pop(),
    "comprehension": lambda self, nodes: list({node.lower() for node in nodes}),
    "constant": lambda self: list(MEMBERS),
    "alias": lambda self, nodes: list(map(set, nodes)),
    "keys": lambda self, votes, nodes: list(votes.keys() - nodes),
    "items": lambda self, votes, pairs: list(pairs & votes.items()),
    "sorted with ties": lambda self, nodes: sorted(set(nodes), key=len),
    "within a comparison": lambda self, nodes: next(iter(set(nodes))) == "A",
    "as text": lambda self, nodes: "%s" % set(nodes) < "{'B'",  # noqa: UP031 - under test
    "within another set": lambda self, nodes: len({next(iter(set(nodes))), "A"}),
    "named in a comparison": lambda self, nodes: (found := set(nodes)) != () and list(found),
}

INDEPENDENT_OF_HASH = {
    "len": lambda self, nodes: len(set(nodes)),
    "sorted": lambda self, nodes, sender: sorted(set(nodes) | {sender}),
    "subset": lambda self, nodes: {"A", "B"} <= frozenset(nodes),
    "in": lambda self, sender, votes: sender in {member for member, _ in votes},
    "keys": lambda self, votes, nodes: len(votes.keys() & nodes),
}


@pytest.mark.parametrize("name", ORDERED_BY_HASH)
def test_code_that_could_depend_on_the_order_of_a_set_is_refused(name):
    with pytest.raises(NotModeledError):
        audit(type("Mine", (Quorums,), {"_helper": ORDERED_BY_HASH[name]}))


@pytest.mark.parametrize("name", INDEPENDENT_OF_HASH)
def test_a_set_is_allowed_where_its_order_has_no_effect(name):
    assert not audit(type("Mine", (Quorums,), {"_helper": INDEPENDENT_OF_HASH[name]})).tests_none


@pytest.mark.parametrize("name", ["__eq__", "__ne__", "__lt__", "__le__", "__gt__", "__ge__"])
def test_a_custom_id_ordering_is_not_modeled(name, monkeypatch):
    monkeypatch.setattr(ProposalID, name, lambda one, other: one.number < other.number)
    with pytest.raises(NotModeledError, match=rf"ProposalID\.{name} is not modeled"):
        Audit(UNBROKEN)


def test_the_next_id_is_audited(monkeypatch):
    monkeypatch.setattr(ProposalID, "next_for", HELPERS["clock"])
    with pytest.raises(NotModeledError, match=r"time\.time"):
        Audit(UNBROKEN)


def test_the_library_classes_are_audited_too(monkeypatch):
    monkeypatch.setattr(Acceptor, "receive_prepare", HELPERS["is on IDs"])
    with pytest.raises(NotModeledError, match="uses `is`"):
        Audit(UNBROKEN)


def test_a_new_method_of_a_library_role_needs_a_step(monkeypatch):
    monkeypatch.setattr(Learner, "forget", lambda self: self, raising=False)
    with pytest.raises(NotModeledError, match=r"no step calls Learner\.forget"):
        Audit(UNBROKEN)


def test_a_new_field_of_a_library_role_is_not_modeled(monkeypatch):
    monkeypatch.setattr("paxos.proof.induction.audit.FIELDS", {Acceptor: ("promised",)})
    with pytest.raises(NotModeledError, match=r"Acceptor\.accepted is not modeled"):
        Audit(UNBROKEN)


class HasAnExtraField(Acceptor):
    calls: int = 0


class HasAnExtraMethod(Acceptor):
    def forget(self):
        return type(self)()


class HasASpecialMethod(Acceptor):
    def __post_init__(self):
        pass


class HidesAField(Acceptor):
    @property
    def promised(self):
        return NO_PROPOSAL


class Impure:
    __slots__ = ()

    def _now(self):
        return time.time()


class HasAnImpureMixin(Impure, Acceptor):
    pass


class HasRandomQuorums(Quorums):
    def has_phase1(self, promisers):
        return random.random() < 0.5


@pytest.mark.parametrize(
    ("kind", "reason"),
    [
        (HasAnExtraField, "HasAnExtraField.calls is not modeled"),
        (HasAnExtraMethod, "no step calls HasAnExtraMethod.forget"),
        (HasASpecialMethod, "special method"),
        (HidesAField, "hides a field"),
        (HasAnImpureMixin, "time.time"),
        (HasRandomQuorums, "random.random"),
    ],
    ids=name_of,
)
def test_a_class_with_a_part_that_is_not_modeled_is_refused(kind, reason):
    with pytest.raises(NotModeledError, match=reason):
        audit(kind)


def test_a_class_that_the_audit_refuses_is_not_proved():
    assert failure_of(HasAnExtraField).cause is Cause.UNSUPPORTED


def test_two_replacements_of_one_class_are_refused():
    with pytest.raises(NotModeledError, match="replace the same class"):
        audit(ReturnsNoPair, LosesItsClass)
