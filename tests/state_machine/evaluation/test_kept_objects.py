"""A command fails if it changes a record that the class has cached outside the state."""

from dataclasses import dataclass
from functools import cached_property

import pytest

from paxos.errors import MisuseError
from paxos.state_machine import TypedStateMachine, command, query
from paxos.state_machine._evaluation import kept
from paxos.state_machine._evaluation.evaluator import Evaluator
from state_machine.evaluation.tree_kit import CONTEXT, Leader

CACHE = {}


@dataclass
class Order:
    is_paid: bool = False

    @cached_property
    def price(self):
        return 5


class Shop(TypedStateMachine):
    orders: dict[int, Order]

    def _order(self, number):
        if number not in CACHE and number in self.orders:
            CACHE[number] = self.orders[number]
        return CACHE.get(number)

    @command
    def fill(self, count: int) -> None:
        self.orders = {number: Order() for number in range(count)}

    @command
    def touch(self, number: int) -> None:
        self._order(number)

    @command
    def pay(self, number: int) -> None:
        self._order(number).is_paid = True

    @command
    def bill(self, number: int, is_paid: bool) -> int:
        order = self._order(number)
        order.is_paid = is_paid
        return order.price

    @query
    def exists(self, number: int) -> bool:
        return self._order(number) is not None

    @query
    def unpaid(self) -> int:
        return sum(not order.is_paid for order in self.orders.values())


@pytest.fixture(params=[0, 1 << 20], ids=["views", "real"])
def shop(request):
    CACHE.clear()
    leader = Leader(Shop, request.param)
    leader.call(Shop.fill.call(1000))
    return leader


def assert_cannot_pay(shop, number):
    with pytest.raises(MisuseError, match="kept from an earlier call"):
        shop.call(Shop.pay.call(number))


def test_a_change_to_a_record_that_a_query_has_kept_fails(shop):
    Evaluator(shop.blueprint).query(shop.tree.root, Shop.exists.call(7).payload, CONTEXT)
    assert_cannot_pay(shop, 7)


def test_a_retry_of_the_same_change_fails_too(shop):
    shop.call(Shop.touch.call(7))
    assert_cannot_pay(shop, 7)
    assert_cannot_pay(shop, 7)


def test_reading_a_cached_property_of_a_kept_record_is_no_change(shop):
    shop.ask(Shop.exists.call(7))
    assert shop.call(Shop.bill.call(7, is_paid=False)) == 5


def test_a_cached_property_hides_no_change_to_a_field(shop):
    shop.ask(Shop.exists.call(7))
    with pytest.raises(MisuseError, match="kept from an earlier call"):
        shop.call(Shop.bill.call(7, is_paid=True))


def test_a_new_evaluator_knows_what_commands_have_kept(shop):
    shop.call(Shop.touch.call(7))
    shop.evaluator = Evaluator(shop.blueprint)
    assert_cannot_pay(shop, 7)


def test_a_query_that_starts_to_keep_records_late_is_noticed(shop, monkeypatch):
    monkeypatch.setattr(kept, "FREE_OBJECTS", 5)
    monkeypatch.setattr(kept, "CALLS_PER_OBJECT", 2)
    shop.call(Shop.fill.call(100))
    for _ in range(10):
        shop.ask(Shop.exists.call(-1))
    for _ in range(110 * kept.CALLS_PER_OBJECT):
        CACHE.clear()
        shop.ask(Shop.exists.call(7))
    assert_cannot_pay(shop, 7)


def test_a_query_that_keeps_nothing_leaves_nothing_to_compare(shop):
    for _ in range(2):
        assert shop.ask(Shop.unpaid.call()) == 1000
    assert not shop.blueprint.kept_by_queries.objects
