"""Classes that release 0.11.0 runs too."""

import time
from dataclasses import dataclass

from paxos.state_machine import CommandError, Timers, TypedStateMachine, command, query


@dataclass
class Order:
    item: str
    count: int


class Shop(TypedStateMachine):
    stock: dict[str, int]
    orders: list[Order]
    reminders: list[str]
    opened_at: int = 0
    timers: Timers

    @command
    def add(self, item: str, count: int = 1) -> int:
        self.stock[item] = self.stock.get(item, 0) + count
        return self.stock[item]

    @command
    def order(self, item: str, count: int) -> None:
        self.orders.append(Order(item, count))
        if count > self.stock.get(item, 0):
            raise CommandError("out of stock")  # a classic class keeps the order

    @command
    def remind_in(self, seconds: int, who: str, what: str) -> None:
        self.timers.set(who, seconds, Shop.remind.call(who, what))

    @command
    def remind(self, who: str, what: str) -> None:
        self.reminders.append(f"{who}: {what} {self.stock[what]}")

    @query
    def everything(self) -> tuple[dict[str, int], list[Order], list[str]]:
        return self.stock, self.orders, self.reminders

    @query
    def opening(self) -> int:
        return self.opened_at

    def on_new_cluster(self, position: int) -> None:
        self.opened_at = position


class Tally(TypedStateMachine):
    counts: dict[str, int]

    @command
    def add(self, key: str) -> int:
        self.counts[key] = self.counts.get(key, 0) + 1
        return self.counts[key]

    @query
    def all(self) -> dict[str, int]:
        return self.counts


class Stamps(TypedStateMachine):
    """Each node, and each replay, gets another state."""

    stamps: list[int]

    @command
    def stamp(self) -> int:
        self.stamps.append(time.perf_counter_ns())
        return len(self.stamps)

    @query
    def all(self) -> list[int]:
        return self.stamps
