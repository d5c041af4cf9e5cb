"""The cached property without a lock."""

from __future__ import annotations

from paxos.state_machine._types.cached import cached_property


class Shop:
    @cached_property
    def stock(self) -> list[str]:
        """What is for sale."""
        return []

    @cached_property
    def owner(self) -> str:
        vars(self)["owner"] = "first"  # as another thread would, while this one computes
        return "second"


def test_each_instance_computes_its_value_once() -> None:
    shop = Shop()
    shop.stock.append("tea")
    assert (shop.stock, Shop().stock) == (["tea"], [])


def test_all_threads_get_the_value_that_was_stored_first() -> None:
    assert Shop().owner == "first"


def test_the_class_shows_the_docstring() -> None:
    assert Shop.stock.__doc__ == "What is for sale."
