"""The node names the line that keeps it from taking a shortcut."""

import logging
from dataclasses import dataclass
from itertools import count

import pytest

from paxos.state_machine import Replica, TypedStateMachine, command, query
from paxos.testing import LocalCluster

METRIC = count()


@dataclass
class Order:
    price: int


class Shop(TypedStateMachine):
    orders: list[Order]

    @command
    def place(self) -> None:
        next(METRIC)
        self.orders.append(Order(1))

    @query
    def total(self) -> int:
        return sum(order.price for order in self.orders)

    @query
    def counted(self) -> int:
        return next(METRIC) * self.total()

    @query
    def by_name(self, name: str = "price") -> int:
        return sum(getattr(order, name) for order in self.orders)

    @query(read_only=True)
    def promised(self) -> int:
        return self.counted()


def warning_about(method):
    replica = Replica(Shop, clock=count().__next__)
    replica.query(method.call().payload)
    return str(replica.mistakes.pop())


@pytest.mark.parametrize(("method", "name"), [(Shop.counted, "METRIC"), (Shop.by_name, "getattr")])
def test_a_slow_query_is_reported_with_its_cause(method, name):
    line = method.function.__code__.co_firstlineno + 2
    assert f"`{name}` ({__file__}, line {line})" in warning_about(method)


@pytest.mark.parametrize("method", [Shop.total, Shop.promised])
def test_a_query_that_saves_nothing_gets_no_advice_about_that(method):
    assert "read_only" not in warning_about(method)


def test_a_command_that_reruns_all_watches_is_reported_once(caplog):
    caplog.set_level(logging.INFO)
    with LocalCluster(machine=Shop) as cluster:
        totals = cluster.watch(Shop.total.call())
        for _ in range(4):
            next(totals)
            cluster.call(Shop.place.call())
    assert caplog.text.count("each call of place, because that command uses `METRIC`") == 1
