"""A test reads, assigns and changes the attributes of a plain instance, between its calls."""

import copy
import json
import pickle  # noqa: TID251 - a user's test may pickle an instance
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Annotated
from unittest.mock import patch

import pytest

from paxos.errors import MisuseError
from paxos.state_machine import Outbox, Since, TypedStateMachine, command, query


@dataclass
class Order:
    is_paid: bool = False


class Shop(TypedStateMachine):
    total: int = 0
    stock: dict[str, int]
    orders: dict[int, Order]
    mail: Outbox[int]

    @command
    def put(self, item: str) -> int:
        self.stock[item] = self.stock.get(item, 0) + 1
        self.total += 1
        return self.total

    @command
    def order(self, number: int) -> Order:
        self.orders[number] = Order()
        self.mail.put(number)
        return self.orders[number]

    @command
    def reset(self) -> None:
        self.stock = {}

    @query
    def count(self, item: str) -> int:
        return self.stock.get(item, 0)

    @query
    def is_paid(self, number: int) -> bool:
        return self.orders[number].is_paid


class ShopWithSet(Shop):
    """No classic class could have this type."""

    tags: set[str]


@pytest.fixture(params=[Shop, ShopWithSet])
def cls(request):
    return request.param


@pytest.fixture(params=[0, 1, 300], ids=["new", "small", "large"])
def shop(cls, request):
    shop = cls()
    for number in range(request.param):
        shop.order(number)
        shop.put(str(number))
    return shop


def test_a_call_sees_an_assignment(shop):
    shop.total = 1000
    shop.stock = {"tea": 2}
    assert (shop.count("tea"), shop.put("tea"), shop.stock) == (2, 1001, {"tea": 3})


def test_a_call_sees_a_change_in_place(shop):
    shop.stock["tea"] = 2
    shop.orders[-1] = Order()
    shop.orders[-1].is_paid = True
    assert (shop.count("tea"), shop.is_paid(-1)) == (2, True)


def test_an_attribute_is_a_real_container(shop):
    shop.put("tea")
    assert type(shop.stock) is dict
    assert json.loads(json.dumps(shop.stock))["tea"] == 1


def test_a_container_that_a_test_holds_stays_the_attribute(shop):
    stock = shop.stock
    shop.put("tea")
    stock["tea"] += 1
    shop.put("tea")
    assert stock["tea"] == 3
    assert stock is shop.stock


def test_a_container_that_a_command_has_replaced_keeps_its_items(shop):
    shop.put("tea")
    stock = shop.stock
    shop.reset()
    assert (stock["tea"], shop.stock) == (1, {})


def test_a_record_that_a_test_holds_stays_valid_while_its_attribute_is_unchanged(shop):
    shop.order(-1)
    order = shop.orders[-1]
    shop.put("tea")
    assert not shop.is_paid(-1)
    order.is_paid = True
    assert shop.is_paid(-1)


def test_a_change_to_an_outdated_record_fails_the_next_call_only(shop):
    shop.order(-1)
    order = shop.orders[-1]
    shop.order(-2)
    order.is_paid = True
    with pytest.raises(MisuseError, match="kept from an earlier call"):
        shop.is_paid(-1)
    assert not shop.is_paid(-1)


def test_an_outdated_record_can_be_stored_again(shop):
    shop.order(-1)
    order = shop.orders[-1]
    shop.order(-2)
    order.is_paid = True
    shop.orders[-1] = order
    assert shop.is_paid(-1)


def test_a_result_is_a_copy(shop):
    shop.order(-1).is_paid = True
    assert not shop.is_paid(-1)


def test_an_invalid_value_fails_each_call_until_it_is_corrected(shop):
    shop.total = "many"
    for _ in range(2):
        with pytest.raises(MisuseError, match="total cannot hold"):
            shop.put("tea")
    shop.total = 1
    assert shop.put("tea") == 2


def test_arguments_are_checked(shop):
    with pytest.raises(MisuseError, match="invalid arguments"):
        shop.put(5)
    with pytest.raises(TypeError, match="missing a required argument"):
        shop.put()


@pytest.mark.parametrize("clone", [copy.deepcopy, lambda it: pickle.loads(pickle.dumps(it))])  # noqa: S301 - our own bytes
def test_a_copy_has_the_state_and_goes_its_own_way(shop, clone):
    shop.put("tea")
    other = clone(shop)
    assert type(other) is type(shop)
    other.put("tea")
    assert (shop.count("tea"), other.count("tea")) == (1, 2)


def test_an_argument_needs_its_version(cls):
    class Newer(cls):
        version = 2

        @command
        def put_many(self, count: Annotated[int, Since(2)] = 1) -> int:
            return count

    shop = Newer()
    assert shop.put_many() == 1
    with pytest.raises(MisuseError, match="needs version 2"):
        shop.put_many(5)
    shop.active_version = 2
    assert shop.put_many(5) == 5


def test_vars_has_the_present_state(shop):
    shop.put("tea")
    assert vars(shop)["stock"]["tea"] == 1


def test_encoded_and_direct_calls_share_one_state(shop):
    for _ in range(2):
        shop.put("tea")
        shop.apply(Shop.put.call("tea").payload)
    assert shop.count("tea") == 4


def test_a_snapshot_has_the_state(cls, shop):
    shop.put("tea")
    other = cls()
    other.put("tea")
    other.put("tea")
    other.restore(shop.snapshot())
    assert other.count("tea") == 1


def test_calls_from_several_threads_run_one_at_a_time(cls):
    shop = cls()
    shop.put("tea")
    with ThreadPoolExecutor(4) as pool:
        totals = pool.map(shop.put, ["tea"] * 200)
    assert sorted(totals) == list(range(2, 202))


def test_a_test_can_replace_what_is_not_state(cls):
    class Priced(cls):
        runs_on_every_node = False

        def __init__(self):
            self.price_of = len

        @query
        def price(self, item: str) -> int:
            return self.price_of(item)

    shop = Priced()
    assert shop.price("tea") == 3
    shop.price_of = lambda _: 9
    assert shop.price("tea") == 9


def test_a_command_cannot_reach_the_instance_through_a_helper(cls):
    class Helped(cls):
        runs_on_every_node = False

        def __init__(self):
            self.restock = lambda: self.stock.update(tea=1)

        @command
        def refill(self) -> None:
            self.restock()

    with pytest.raises(MisuseError, match="kept from `__init__`"):
        Helped().refill()


def test_init_can_call_a_command(cls):
    class Stocked(cls):
        def __init__(self):
            self.put("tea")
            self.stock["tea"] += 1

    assert Stocked().count("tea") == 2


def test_instances_of_a_dataclass_compare_by_their_state():
    @dataclass
    class Tally(TypedStateMachine):
        total: int = 0

        @command
        def add(self) -> None:
            self.total += 1

    def after_a_call():
        tally = Tally()
        tally.add()
        return tally

    assert after_a_call() == Tally(1)
    assert Tally(1) == after_a_call()
    assert after_a_call() == after_a_call()
    assert after_a_call() != Tally(2)


def test_a_container_that_a_command_has_replaced_by_another_attribute_keeps_its_items(cls):
    class Archived(cls):
        archive: dict[str, int]

        @command
        def close(self) -> None:
            self.archive = self.stock
            self.stock = {}

    shop = Archived()
    shop.put("tea")
    archive = shop.archive
    shop.close()
    assert (archive, shop.archive) == ({}, {"tea": 1})


def test_a_test_can_patch_an_outbox_at_any_time(cls, shop):
    with patch.object(cls, "mail") as mail:
        shop.order(-1)
    mail.put.assert_called_once_with(-1)
