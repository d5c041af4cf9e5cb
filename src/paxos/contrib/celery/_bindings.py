"""The stored routes from exchanges to queues."""

import os
from collections.abc import Iterable
from typing import NamedTuple
from uuid import uuid4

from paxos import blocking


class Binding(NamedTuple):
    """A route from an exchange to a queue, as in kombu's tables. The class name is stored."""

    routing_key: str
    pattern: str | None
    """The routing key as a regular expression, in a topic exchange."""

    queue: str


class Route(NamedTuple):
    """A stored binding."""

    key: str
    exchange: str
    binding: Binding
    is_owned: bool
    """Whether it ends with a connection."""


class Bindings:
    """The bindings of one application, and those of them that end with this connection."""

    def __init__(self, stored: blocking.Dict[str, Binding]) -> None:
        self.stored = stored
        self._own: dict[tuple[str, Binding], str] = {}
        """The key of each ephemeral binding, by its exchange and value."""

        self._process = os.getpid()

    def of_exchange(self, exchange: str) -> list[Route]:
        """Return the routes from an exchange."""
        routes = _routes(self.stored.copy(prefix=f"{exchange}\n"))
        return [route for route in routes if route.exchange == exchange]

    def of_queue(self, queue: str) -> list[Route]:
        """Return the routes to a queue. This reads all bindings."""
        return [route for route in _routes(self.stored.copy()) if route.binding.queue == queue]

    def bound_queues(self) -> set[str]:
        """Return the queues that have a route, or that a connection holds."""
        return {binding.queue for binding in self.stored.copy().values()}

    def add(self, exchange: str, binding: Binding) -> None:
        """Store a binding that outlasts this connection."""
        self.stored.set(_key_of(exchange, binding, owner=""), binding)

    def own(self, exchange: str, binding: Binding) -> bool:
        """Store a binding that ends with this connection. Return False if it had that one."""
        if (exchange, binding) in self._own:
            return False
        # A new key each time, because the removal of an earlier one may wait for an outage to end.
        key = _key_of(exchange, binding, owner=uuid4().hex)
        self._own[exchange, binding] = key
        try:
            self.stored.set(key, binding, ephemeral=True)
        except BaseException:
            del self._own[exchange, binding]
            raise
        return True

    def hold(self, queue: str) -> None:
        """Show that this connection uses a queue, by a binding to the nameless exchange."""
        self.own("", Binding(queue, None, queue))

    def is_held(self, queue: str) -> bool:
        """Whether any connection holds a queue."""
        routes = _routes(self.stored.copy(prefix=f"\n{queue}\n"))
        return any(not route.exchange and route.binding.queue == queue for route in routes)

    def disown(self, queue: str | None = None) -> list[str]:
        """Forget this connection's bindings of a queue, or all. Return the keys to remove."""
        ended = [own for own in list(self._own) if queue in (None, own[1].queue)]
        keys = [self._own.pop(own) for own in ended]
        return keys if os.getpid() == self._process else []  # a forked child leaves them alone

    def remove(self, keys: Iterable[str]) -> None:
        """Remove bindings by their keys."""
        for key in keys:
            self.stored.pop(key)

    def remove_routes(self, routes: Iterable[Route]) -> None:
        """Remove bindings, whoever owns them."""
        for route in routes:
            self.stored.pop(route.key)
            self._own.pop((route.exchange, route.binding), None)


def _key_of(exchange: str, binding: Binding, owner: str) -> str:
    fields = exchange, binding.routing_key, binding.queue
    if any("\n" in field for field in fields):  # the lengths keep such keys apart
        owner += f"/{len(exchange)}/{len(binding.routing_key)}"
    return "\n".join([*fields, owner])


def _routes(stored: dict[str, Binding]) -> list[Route]:
    routes: list[Route] = []
    for key, binding in stored.items():
        fields, _, last = key.rpartition("\n")
        exchange = fields.removesuffix(f"\n{binding.routing_key}\n{binding.queue}")
        owner, _, _ = last.partition("/")
        routes.append(Route(key, exchange, binding, is_owned=bool(owner)))
    return routes
