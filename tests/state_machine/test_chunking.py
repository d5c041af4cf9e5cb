"""Large values are split into parts, however they are nested."""

import pytest
from msgspec import Struct, json

from paxos.state_machine import TypedStateMachine


class Shop(Struct):
    """A struct that can grow."""

    name: str
    stock: dict[str, int] = {}
    rows: list[list[int]] = []


class Shops(TypedStateMachine):
    """Values of any depth."""

    stock: dict[str, dict[str, int]]
    deep: dict[str, dict[str, dict[int, list[int]]]]
    shops: dict[str, Shop]
    best: Shop = Shop("none")
    rows: list[list[int]]


@pytest.mark.long
def test_large_nested_values_are_split_into_small_chunks():
    """A node that took one in a single step would answer nobody meanwhile."""
    shops = Shops()
    many = {f"item {number}": number for number in range(40_000)}
    shops.stock = {"first": {}, "large": many, "small": {"a": 1}, "larger": many | {"b": 1}}
    shops.deep = {"a": {"b": {1: list(range(40_000)), 2: []}, "c": {}}}
    shops.shops = {"x": Shop("x", many, [[1], [2]]), "y": Shop("y", {"a": 1}, [[3]])}
    shops.best = Shop("best", many)
    shops.rows = [list(range(1000))] * 500
    chunks = list(shops.snapshot())
    assert max(map(len, chunks)) < 300_000
    restored = Shops()
    restored.restore(chunks)
    assert json.encode(vars(restored)["stock"]) == json.encode(shops.stock)
    assert (restored.deep, restored.shops, restored.best) == (shops.deep, shops.shops, shops.best)
    assert list(restored.snapshot()) == chunks
