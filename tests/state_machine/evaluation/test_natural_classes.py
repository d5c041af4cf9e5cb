"""Habits of ordinary Python either work as they do there, or fail. None loses a change."""

# ruff: noqa: RUF012 - each instance gets a copy

import heapq
import json
from collections import OrderedDict, defaultdict
from dataclasses import InitVar, dataclass, field
from decimal import Decimal
from typing import Annotated, Final
from uuid import UUID, uuid4

import pytest
from msgspec import Struct
from pydantic import BaseModel, Field

from paxos.errors import MisuseError
from paxos.state_machine import CommandError, Since, TypedStateMachine, command, query
from paxos.state_machine._evaluation import class_attributes
from state_machine.evaluation.tree_kit import Leader


class OnLeader:
    """Calls the methods of a class through an evaluator."""

    def __init__(self, cls, leaf_bytes):
        self.cls, self.leader = cls, Leader(cls, leaf_bytes)

    def __getattr__(self, name):
        method = getattr(self.cls, name)
        send = self.leader.call if method.kind == "command" else self.leader.ask
        return lambda *args: send(method.call(*args))


@pytest.fixture(params=[0, 1 << 20, None], ids=["views", "real", "plain"])
def start(request):
    return lambda cls: cls() if request.param is None else OnLeader(cls, request.param)


class Address(BaseModel):
    city: str | None = None
    street: str | None = None


class Patch(BaseModel):
    name: str | None = None
    email: str | None = None
    address: Address | None = None
    tags: list[str] = []


class Order(BaseModel):
    id: UUID = Field(default_factory=uuid4)


class Users(TypedStateMachine):
    @command
    def given(self, patches: list[Patch]) -> list[dict]:
        return [patch.model_dump(exclude_unset=True) for patch in patches]

    @command
    def echo(self, patch: Patch, order: Order) -> tuple[list[str], UUID]:
        return patch.tags, order.id


def test_a_model_argument_knows_which_fields_the_caller_has_set(start):
    patches = [Patch(name="a"), Patch(email=None, address=Address(city="c"))]
    expected = [{"name": "a"}, {"email": None, "address": {"city": "c"}}]
    assert start(Users).given(patches) == expected


def test_an_unset_field_keeps_a_value_that_the_leader_could_not_know(start):
    patch, order = Patch(), Order()
    patch.tags.append("x")
    assert start(Users).echo(patch, order) == (["x"], order.id)


@dataclass
class Job:
    total: int
    owner: str = "ann"
    left: int = field(init=False)
    log: list[str] = field(init=False)

    def __post_init__(self):
        self.owner = self.owner.lower()
        self.left = self.total
        self.log = []


class Quota(BaseModel):
    total: int
    left: int = 0

    def model_post_init(self, context):
        self.left = self.total


class Jobs(TypedStateMachine):
    jobs: dict[int, Job] = {1: Job(5)}
    quotas: list[Quota] = [Quota(total=5)]

    @command
    def step(self) -> None:
        self.jobs[1].left -= 1

    @command
    def note(self) -> None:
        self.jobs[1].log.append("x")

    @command
    def spend(self) -> None:
        self.quotas[0].left -= 1

    @command
    def edit(self, total: int, owner: str) -> None:
        self.jobs[1].total = total
        self.jobs[1].owner = owner

    @query
    def job(self) -> tuple[int, str]:
        return self.jobs[1].left, self.jobs[1].owner


def test_a_change_that_post_init_would_overwrite_fails(start):
    with pytest.raises(MisuseError, match=r"Job\.left is set again at each read"):
        start(Jobs).step()


@pytest.mark.parametrize("name", ["note", "spend"])
def test_so_does_one_in_a_list_or_a_model(name):
    with pytest.raises(MisuseError, match="is set again at each read"):
        getattr(OnLeader(Jobs, 512), name)()


@pytest.mark.parametrize("owner", ["BOB", "ANN"])
def test_post_init_still_derives_and_normalizes(start, owner):
    jobs = start(Jobs)
    jobs.edit(9, owner)
    assert jobs.job() == (9, owner.lower())


class Book(BaseModel):
    pages: list[Address] = []


class Exports(TypedStateMachine):
    counts: dict[str, int] = {"a": 1}
    heap: list[int] = [1, 2]
    book: Book = Book()

    @command
    def swallow(self) -> str:
        try:
            return json.dumps(self.counts)
        except Exception:  # noqa: BLE001 - the habit under test
            return ""

    @command
    def translate(self) -> int:
        try:
            return heapq.heappop(self.heap)
        except TypeError, IndexError:
            pass
        raise CommandError("empty")

    @query
    def with_hooks(self) -> list[str]:
        return [json.dumps(self.counts, default=list), json.dumps(self.heap, default=vars)]

    @command
    def fill(self) -> None:
        self.book.pages = [Address(city="x" * 1000) for _ in range(70)]

    @query
    def dump(self) -> str:
        return type(self.book.model_dump(warnings=False)["pages"][0]).__name__


def test_a_handler_does_not_see_that_c_code_has_refused_a_view(start):
    exports = start(Exports)
    assert (exports.swallow(), exports.translate()) == ('{"a": 1}', 1)


def test_a_hook_of_json_does_not_see_a_view(start):
    assert start(Exports).with_hooks() == ['{"a": 1}', "[1, 2]"]


def test_a_large_model_is_dumped_without_views(start):
    exports = start(Exports)
    exports.fill()
    assert exports.dump() == "dict"


class Cache(TypedStateMachine):
    entries: OrderedDict[str, int] = OrderedDict(a=1, b=2)

    @command
    def touch(self, key: str) -> dict:
        self.entries.move_to_end(key)
        return {"entries": self.entries}


def test_an_ordered_dict_keeps_its_order_in_a_plain_result(start):
    assert list(start(Cache).touch("a")["entries"]) == ["b", "a"]


@dataclass
class Account:
    visits: int = 0


class Bank(TypedStateMachine):
    FEE: Final = 2
    balances: defaultdict[str, Decimal]
    accounts: defaultdict[str, Account]

    @command
    def deposit(self) -> tuple[Decimal, int]:
        self.balances["a"] += Decimal("2.5") - self.FEE
        self.accounts["a"].visits += 1
        return self.balances["a"], self.accounts["a"].visits


def test_a_defaultdict_gets_its_factory_from_any_class(start):
    bank = start(Bank)
    bank.deposit()
    assert bank.deposit() == (1, 2)


def theater():
    class Theater(TypedStateMachine):
        seats = [""] * 5000

        @command
        def book(self, name: str) -> None:
            if self.seats[7] != name:
                self.seats[7] = name

    return Theater


def test_each_change_to_a_large_attribute_without_an_annotation_fails(start, monkeypatch):
    monkeypatch.setattr(class_attributes, "MAX_COMPARED_ITEMS", 10_000)
    machine = start(theater())
    for _ in range(5):
        with pytest.raises(MisuseError, match="seats is not state"):
            machine.book("ann")


def test_a_large_table_that_stays_unchanged_is_no_longer_compared(start, monkeypatch):
    monkeypatch.setattr(class_attributes, "MAX_COMPARED_ITEMS", 10_000)
    cls = theater()
    machine = start(cls)
    for _ in range(3):
        machine.book("")
    machine.book("ann")
    assert cls.seats[7] == "ann"


@pytest.mark.parametrize("leaf_bytes", [0, 1 << 20])
def test_a_change_to_a_record_that_a_failed_command_has_kept_fails(leaf_bytes):
    kept = []

    class Visits(TypedStateMachine):
        accounts: dict[str, Account] = {"a": Account()}

        @command
        def visit(self) -> None:
            if not kept:
                kept.append(self.accounts["a"])
                raise CommandError("later")
            kept[0].visits += 1

    visits = OnLeader(Visits, leaf_bytes)
    with pytest.raises(CommandError):
        visits.visit()
    with pytest.raises(MisuseError, match="kept from an earlier call"):
        visits.visit()


@dataclass
class Login:
    password: InitVar[str]


@pytest.mark.parametrize(
    ("annotation", "values", "remedy"),
    [
        (list[Login], {}, "class method"),
        (list[int], {"x": field(default_factory=list)}, "write the value itself"),
    ],
)
def test_a_refused_attribute_gets_a_remedy(annotation, values, remedy):
    with pytest.raises(MisuseError, match=remedy):
        type("M", (TypedStateMachine,), {"__annotations__": {"x": annotation}, **values})


class Ticket(Struct):
    priority: Annotated[int, Since(2)] = 0


class Desk(TypedStateMachine):
    version = 2
    tickets: list[Ticket]

    @command
    def escalate(self) -> int:
        self.tickets.append(Ticket(5))
        return len(self.tickets)


def test_a_field_whose_version_is_not_active_is_stored(start):
    assert start(Desk).escalate() == 1
