"""A simulated class whose commands run once, in several releases.

Each kept command appends a `Sale` that names the one before, so the state shows which runs have
taken effect, and on what.
"""

from functools import lru_cache
from typing import Any, ClassVar, Literal, TypeAlias

from msgspec import Struct

from paxos.errors import MisuseError
from paxos.objects._node.combined import with_objects
from paxos.proof.sim._code_jobs import DRAWS
from paxos.state_machine._classes.application import TypedStateMachine, command, query
from paxos.state_machine._classes.timers import Outbox, Timers
from paxos.state_machine._errors import CommandError

Ending: TypeAlias = Literal["returns", "rejects", "raises"]

KEPT = "this command keeps its changes"

TIME_LIMIT = 0.6
"""How many seconds a command or query may run."""


class Sale(Struct, frozen=True):
    """The trace of one run of a command."""

    number: int
    """It identifies the call. That of a timer is negative."""

    kind: str
    key: int
    token: int
    """It differs between two runs."""

    previous: int
    """The token of the sale before."""

    price: int


class Shop(TypedStateMachine):
    """The first release that runs once. Each command returns its token."""

    machine_name: ClassVar[str] = "Shop"
    price: ClassVar[int] = 5

    sales: list[Sale]
    total: int = 0
    shelf: str = ""
    timers: Timers
    receipts: Outbox[int]

    @command(atomic=True)
    def sell(self, number: int, ending: Ending) -> int:
        token = self._record(number, "sell")
        _end(ending)
        return token

    @command(atomic=False)
    def haggle(self, number: int) -> int:
        self._record(number, "haggle")
        raise CommandError(KEPT)

    @command
    def stock(self, number: int, size: int) -> int:
        token = self._record(number, "stock", size)
        self.shelf = shelf_of(token, size)
        return token

    @command
    def arm(self, number: int, key: int, seconds: float, then: Ending) -> int:
        self.timers.set(key, seconds, Shop.ring.call(-number, key, then))
        return self._record(number, "arm", key)

    @command
    def disarm(self, number: int, key: int) -> int:
        self.timers.cancel(key)
        return self._record(number, "disarm", key)

    @command
    def ring(self, number: int, key: int, ending: Ending) -> None:
        """Also cancel the next timer, which may be due too."""
        self.timers.cancel(key + 1)
        self._record(number, "ring", key)
        _end(ending)

    @query
    def newest(self) -> tuple[int, int]:
        """Return the number of sales, and the last token."""
        return len(self.sales), self._last_token()

    def _last_token(self) -> int:
        return self.sales[-1].token if self.sales else 0

    def _record(self, number: int, kind: str, key: int = 0) -> int:
        draws = DRAWS.source  # a classic release must be deterministic
        token = number if draws is None else draws.getrandbits(33)
        self._append(Sale(number, kind, key, token, self._last_token(), self.price))
        self.total += self.price
        self.receipts.put(number)
        return token

    def _append(self, sale: Sale) -> None:
        self.sales.append(sale)


class DearerShop(Shop):
    """A release that would give every old call another effect."""

    price: ClassVar[int] = 7


class WiderSale(Sale, frozen=True):
    """Older releases must keep the field that they do not know."""

    channel: str = "counter"


class WiderShop(Shop):
    """A release that adds a field and an attribute."""

    price: ClassVar[int] = 9

    sales: list[WiderSale]  # type: ignore[assignment]  # the edit
    online: int = 0

    def _append(self, sale: Sale) -> None:
        self.online += 1
        self.sales.append(
            WiderSale(
                sale.number, sale.kind, sale.key, sale.token, sale.previous, sale.price, "web"
            )
        )


class FlaggedShop(Shop):
    """A release whose log has calls, until all members have a later one."""

    runs_on_every_node = True


class ClassicShop(Shop):
    """A release whose log says nothing about its mode, like one from before there were records."""

    def query(self, query: bytes) -> bytes:
        return super().query(query)


CLASSIC_RELEASES = ("classic", "flagged")
EDITS = ("first", "dearer", "wider")

RELEASES: dict[str, type[Shop]] = {
    "classic": ClassicShop,
    "flagged": FlaggedShop,
    "first": Shop,
    "dearer": DearerShop,
    "wider": WiderShop,
}


def check_release(release: str) -> None:
    """Raise `MisuseError` if there is no release of this name."""
    if release not in RELEASES:
        raise MisuseError(f"there is no release {release!r}: use one of {', '.join(RELEASES)}")


def shelf_of(token: int, size: int) -> str:
    """Return a large value, each part of which depends on the run."""
    return f"{token:010}" * (size // 10)


def _end(ending: Ending) -> None:
    if ending == "rejects":
        raise CommandError("this command is undone")
    if ending == "raises":
        raise ArithmeticError("this command fails after its changes")


@lru_cache
def shop_of(release: str) -> type[Any]:
    """Return a release together with the shared objects. Transcripts show its `values`."""
    values = property(lambda self: {"total": str(self.own.total)})
    return type("Machine", (with_objects(RELEASES[release]),), {"values": values})
