"""Several releases of a class share one tree."""

from collections import deque
from dataclasses import dataclass, field, make_dataclass, replace
from datetime import date
from enum import Enum
from typing import Annotated, Literal, NamedTuple
from uuid import UUID, uuid4

import attrs
import msgspec
import pytest
from pydantic import create_model

from paxos.errors import MisuseError
from paxos.state_machine import Since, TypedStateMachine, command
from paxos.state_machine._evaluation.schema import SchemaError
from paxos.state_machine._tree.tree import Tree
from paxos.state_machine._types.stored_as import StoredAs
from state_machine.evaluation.tree_kit import Leader

KINDS = {
    "dataclass": lambda fields: make_dataclass("R", fields),
    "struct": lambda fields: msgspec.defstruct("R", fields, forbid_unknown_fields=True),
    "sparse": lambda fields: msgspec.defstruct("R", fields, omit_defaults=True, tag=True),
    "array_like": lambda fields: msgspec.defstruct("R", fields, array_like=True),
    "pydantic": lambda fields: create_model("R", **{n: (t, d) for n, t, d in fields}),
    "attrs": lambda fields: attrs.make_class(
        "R", {n: attrs.field(type=t, default=d) for n, t, d in fields}
    ),
}
CENTS = ("cents", int, 0)
NOTE = ("note", str, "")

each_kind = pytest.mark.parametrize("make", KINDS.values(), ids=KINDS)
each_size = pytest.mark.parametrize("leaf_bytes", [0, 512])
record = KINDS["dataclass"]


class Base(TypedStateMachine):
    @command
    def run(self, code: str) -> str:
        names = {"self": self, "R": self.R, "replace": replace, "r": None}
        exec(code, names)  # noqa: S102 - each test passes the body of its command as text
        return repr(names["r"])


class Release(Leader):
    def __init__(self, tree, kind=None, leaf_bytes=512, removed=(), initial=(), **hints):
        hints = hints or {"a": dict[str, kind], "b": list[kind]}
        members = {"__annotations__": hints, "R": kind, "__paxos_removed__": removed}
        super().__init__(type("Bank", (Base,), members | dict(initial)), leaf_bytes, tree)

    def __call__(self, code=""):
        return self.call(Base.run.call(code))

    def check(self):
        self.evaluator.check(self.tree.root)


@pytest.fixture
def tree():
    return Tree()


@each_kind
@each_size
def test_an_added_field_survives_old_code(tree, make, leaf_bytes):
    old = Release(tree, make([CENTS]), leaf_bytes)
    new = Release(tree, make([CENTS, NOTE]), leaf_bytes)
    old("self.a.update({k: R(cents=1) for k in 'wxyz'})")
    assert new("r = self.a['x'].note; self.a['x'].note = 'X'; self.a['y'].note = 'Y'") == "''"
    old("self.a['x'].cents += 1; self.b.append(self.a.pop('y')); self.b.insert(0, R())")
    read = "r = self.a['x'].cents, self.a['x'].note, [x.note for x in self.b]"
    assert new(read) == "(2, 'X', ['', 'Y'])"


@each_kind
@each_size
def test_no_release_writes_what_it_only_reads(tree, make, leaf_bytes):
    old = Release(tree, make([CENTS]), leaf_bytes)
    new = Release(tree, make([CENTS, NOTE]), leaf_bytes)
    old("self.a.update({k: R(cents=1) for k in 'wxyz'})")
    new("self.a['x'].note = 'X'")
    for release in old, new:
        release("r = [x.cents for x in self.a.values()]")
        assert release.changes == []


@each_kind
@each_size
def test_old_code_cannot_replace_a_record_by_a_copy_that_lacks_a_field(tree, make, leaf_bytes):
    old = Release(tree, make([CENTS]), leaf_bytes)
    Release(tree, make([CENTS, NOTE]), leaf_bytes)("self.a.update(x=R(note='X'), y=R())")
    old("self.a['y'] = R(cents=self.a['y'].cents + 1)")  # its note is the default
    with pytest.raises(MisuseError, match="could lose its stored field 'note'"):
        old("self.a['x'] = R(cents=self.a['x'].cents + 1)")


@each_kind
@each_size
def test_a_record_reads_the_default_that_a_field_had_when_it_was_added(tree, make, leaf_bytes):
    Release(tree, make([CENTS]), leaf_bytes)("self.a['x'] = R()")
    Release(tree, make([CENTS, ("note", str, "first")]), leaf_bytes)()
    edited = Release(tree, make([CENTS, ("note", str, "second")]), leaf_bytes)
    edited("self.a['y'] = R()")
    assert edited("r = [x.note for x in self.a.values()]") == "['first', 'second']"


@each_kind
def test_fields_may_be_reordered(tree, make):
    Release(tree, make([CENTS, NOTE]))("self.a['x'] = R(cents=1, note='X')")
    Release(tree, make([NOTE, CENTS]))("self.a['x'].cents += 1")
    assert Release(tree, make([CENTS, NOTE]))("x = self.a['x']; r = x.cents, x.note") == "(2, 'X')"


@each_kind
def test_an_undeclared_rename_of_a_field_is_refused_with_the_line_to_write(tree, make):
    Release(tree, make([CENTS]))()
    with pytest.raises(SchemaError, match=r'balance: Annotated\[int, StoredAs\("cents"\)\]'):
        Release(tree, make([("balance", int, 0)])).check()


def test_a_renamed_field_without_a_default_gets_that_line_too(tree):
    Release(tree, make_dataclass("R", [("cents", int)]))()
    with pytest.raises(SchemaError, match=r'StoredAs\("cents"\)'):
        Release(tree, make_dataclass("R", [("balance", int)])).check()


@each_kind
@each_size
def test_a_declared_rename_keeps_the_data_for_both_releases(tree, make, leaf_bytes):
    old = Release(tree, make([CENTS]), leaf_bytes)
    old("self.a['x'] = R(cents=5)")
    renamed = make([("balance", Annotated[int, StoredAs("cents")], 0)])
    Release(tree, renamed, leaf_bytes)("self.a['x'].balance += 1")
    assert old("r = self.a['x'].cents") == "6"


@each_kind
@pytest.mark.parametrize("declared", ["on the record", "cents", "R.cents"])
def test_a_removed_field_is_kept_for_a_rollback(tree, make, declared):
    old = Release(tree, make([CENTS]))
    old("self.a['x'] = R(cents=5)")
    without = make([NOTE])
    if declared == "on the record":
        without.__paxos_removed__ = ("cents",)
    Release(tree, without, removed=(declared,))("self.a['x'].note = 'X'")
    assert old("r = self.a['x'].cents") == "5"


def test_a_rename_of_an_attribute_is_refused_even_in_two_steps(tree):
    Release(tree, a=list[int], b=list[int])("self.a.append(1)")
    Release(tree, b=list[int])("self.b.append(2)")
    with pytest.raises(SchemaError, match=r'__paxos_removed__ = \("a",\)'):
        Release(tree, c=list[int], b=list[int]).check()
    assert Release(tree, c=Annotated[list[int], StoredAs("a")])("r = self.c") == "[1]"


def test_a_removed_attribute_is_kept_for_a_rollback(tree):
    Release(tree, a=list[int])("self.a.append(1)")
    Release(tree, removed=("a",), b=list[int])("self.b.append(2)")
    assert Release(tree, a=list[int])("r = self.a") == "[1]"


def test_an_attribute_keeps_its_first_initial_value(tree):
    Release(tree, initial={"n": 1}, n=int)()
    assert Release(tree, initial={"n": 2}, n=int)("r = self.n") == "1"


def test_a_field_that_moves_to_another_record_is_refused(tree):
    Release(tree, a=list[record([CENTS, NOTE])], b=list[record([CENTS])])()
    with pytest.raises(SchemaError):
        Release(tree, a=list[record([CENTS])], b=list[record([CENTS, NOTE])]).check()


@pytest.mark.parametrize(
    "added",
    [
        ("n", int),
        ("day", date, field(default_factory=date.today)),
        ("key", UUID, field(default_factory=uuid4)),
        ("keys", list[UUID], field(default_factory=lambda: [uuid4()])),
    ],
)
def test_a_new_field_needs_a_constant_default(tree, added):
    Release(tree, record([("cents", int)]))()
    with pytest.raises(SchemaError, match="constant default"):
        Release(tree, record([("cents", int), added])).check()


def test_a_factory_of_equal_containers_is_a_constant_default(tree):
    Release(tree, record([CENTS]))("self.a['x'] = R()")
    last = ("last", deque[int], field(default_factory=lambda: deque([1], maxlen=2)))
    assert Release(tree, record([CENTS, last]))("r = self.a['x'].last") == "deque([1], maxlen=2)"


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (int, str),
        (float, int),
        (int | None, int),
        (str, Literal["a"]),
        (list[int], list[str]),
        (list[int], set[int]),
        (dict[str, int], dict[int, int]),
        (dict[str, int], set[str]),
        (dict[str, int], record([CENTS])),
        (tuple[int, int], tuple[int, int, int]),
        (record([CENTS]), record([("cents", str, "")])),
        (Enum("E", "A B"), Enum("E", "NEW A B")),
        (Enum("E", {"A": "a"}), Enum("E", {"B": "b"})),
    ],
)
def test_an_incompatible_type_is_refused(tree, old, new):
    Release(tree, old)()
    with pytest.raises(SchemaError):
        Release(tree, new).check()


@each_size
@pytest.mark.parametrize(
    ("old", "new", "value", "read"),
    [
        (int, float, "1", "1.0"),
        (int, int | None, "1", "1"),
        (Literal["a"], Literal["a", "b"], "'a'", "'a'"),
        (Literal["a"], str, "'a'", "'a'"),
        (list[int], deque[int], "[1]", "deque([1])"),
        (list[int], tuple[int, ...], "[1]", "(1,)"),
        (dict[str, None], set[str], "{'k': None}", "{'k'}"),
        (Enum("E", {"A": "a"}), Enum("F", {"B": "a"}), "R.A", "<F.B: 'a'>"),
    ],
)
def test_a_type_can_be_widened_and_rolled_back(tree, old, new, value, read, leaf_bytes):
    Release(tree, old, leaf_bytes)(f"self.a['x'] = {value}")
    assert Release(tree, new, leaf_bytes)("r = self.a['x']") == read
    Release(tree, old, leaf_bytes).check()


def test_a_new_enum_member_fails_only_the_calls_that_read_it(tree):
    old = Release(tree, Enum("E", {"A": "a"}), leaf_bytes=0)
    Release(tree, Enum("E", {"A": "a", "B": "b"}), leaf_bytes=0)("self.a.update(x=R.A, y=R.B)")
    old("self.a['z'] = self.a['x']")
    with pytest.raises(MisuseError, match="cannot read a stored value"):
        old("self.a['y']")


@each_size
@pytest.mark.parametrize("fields", [[CENTS, NOTE, ("n", int, 0)], [NOTE, CENTS]])
def test_a_key_is_found_after_its_class_has_changed(tree, fields, leaf_bytes):
    old_key, new_key = (make_dataclass("K", it, frozen=True) for it in ([CENTS, NOTE], fields))
    old = Release(tree, old_key, leaf_bytes, a=dict[old_key, int])
    old("self.a[R(cents=1)] = 1")
    Release(tree, new_key, leaf_bytes, a=dict[new_key, int])("self.a[R(cents=1)] += 1")
    assert old("r = self.a[R(cents=1)], len(self.a)") == "(2, 1)"


def test_old_code_fails_on_keys_that_it_cannot_tell_apart(tree):
    old_key, new_key = (make_dataclass("K", it, frozen=True) for it in ([CENTS], [CENTS, NOTE]))
    Release(tree, new_key, a=set[new_key])("self.a |= {R(note='x'), R(note='y')}")
    with pytest.raises(MisuseError, match="cannot tell all keys"):
        Release(tree, old_key, a=set[old_key])("self.a.add(R(cents=1))")


def test_a_named_tuple_gains_a_field_anywhere(tree):
    class Old(NamedTuple):
        x: int = 0

    class New(NamedTuple):
        w: int = 7
        x: int = 0

    Release(tree, Old)("self.b.append(R(1))")
    Release(tree, New)("self.b.append(R(2, 3))")
    Release(tree, Old)("self.b.append(R(4))")
    assert Release(tree, New)("r = list(map(tuple, self.b))") == "[(7, 1), (2, 3), (7, 4)]"


@dataclass
class Plain:
    children: list[Plain] = field(default_factory=list)


@dataclass
class Named:
    children: list[Named] = field(default_factory=list)
    name: str = ""


@each_size
def test_old_code_keeps_a_field_at_every_level_of_a_recursive_record(tree, leaf_bytes):
    old, new = Release(tree, Plain, leaf_bytes), Release(tree, Named, leaf_bytes)
    old("self.b.append(R([R([R()])]))")
    new("self.b[0].children[0].children[0].name = 'deep'")
    old("self.b[0].children[0].children[0].children.append(R())")
    assert new("r = self.b[0].children[0].children[0].name") == "'deep'"


def test_a_field_of_an_inactive_version_keeps_its_value(tree):
    release = Release(tree, KINDS["struct"]([CENTS, ("note", Annotated[str, Since(2)], "")]))
    release("self.a['x'] = R(note='X')")
    assert release("r = self.a['x'].note") == "'X'"


@each_size
def test_a_lower_maxlen_applies_to_the_stored_items(tree, leaf_bytes):
    Release(tree, None, leaf_bytes, initial={"a": deque(range(5), 5)}, a=deque[int])()
    shorter = Release(tree, None, leaf_bytes, initial={"a": deque(maxlen=2)}, a=deque[int])
    assert shorter("self.a.append(5); r = list(self.a)") == "[4, 5]"


def test_a_conflict_fails_a_command_and_writes_nothing(tree):
    Release(tree, int)()
    release = Release(tree, str)
    with pytest.raises(SchemaError):
        release("self.b.append('x')")
    assert release.changes == []


def test_a_new_enum_member_cannot_take_the_number_of_a_removed_one(tree):
    Release(tree, Enum("E", "OPEN PAID"))("self.b.append(R.PAID)")
    with pytest.raises(SchemaError, match="stores PAID as 2, which would be read as REFUNDED"):
        Release(tree, Enum("E", "OPEN REFUNDED"))("")


def test_an_alias_declares_the_rename_of_a_numbered_member(tree):
    Release(tree, Enum("E", "OPEN PAID"))("self.b.append(R.PAID)")
    Release(tree, Enum("E", {"OPEN": 1, "SETTLED": 2, "PAID": 2}))("")
    assert Release(tree, Enum("E", "OPEN SETTLED"))("r = self.b[0].name") == "'SETTLED'"


class Lenient(Enum):
    UNKNOWN = "?"

    @classmethod
    def _missing_(cls, _value):
        return cls.UNKNOWN


def test_the_fallback_of_an_enum_replaces_only_a_member_that_is_declared_as_removed(tree):
    Release(tree, Enum("E", {"UNKNOWN": "?", "NEW": "new"}))("self.b.append(R.NEW)")
    with pytest.raises(MisuseError, match="cannot read a stored value"):
        Release(tree, Lenient)("self.b.append(R.UNKNOWN)")
    assert Release(tree, Lenient, removed=("NEW",))("r = self.b[0].name") == "'UNKNOWN'"


def test_a_removal_may_lack_its_comma(tree):
    Release(tree, cents=list[int])("")
    assert Release(tree, removed="cents", other=list[int])("r = self.other") == "[]"


def test_a_misspelled_stored_name_is_corrected(tree):
    Release(tree, cents=list[int])("")
    with pytest.raises(SchemaError, match=r'change its mark to `StoredAs\("cents"\)`'):
        Release(tree, total=Annotated[list[int], StoredAs("cent")])("")
