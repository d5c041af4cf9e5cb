"""What the library keeps in an instance of a typed class, besides the state."""

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final


class Bookkeeping:
    """The part that does not depend on where the class runs."""

    KEY: Final = "(changes)"
    """Its key in the `vars` of the instance, which is not an identifier."""

    __slots__ = ("direct_calls", "effects", "initial_kinds")

    def __init__(self) -> None:
        self.effects: object = None
        """What the machine's `Timers` and `Outbox` have recorded: see `effects_of`."""

        self.direct_calls: Any = None
        """What runs the calls of a plain instance: a `PlainInstance`."""

        self.initial_kinds: dict[str, Any] = {}
        """For each `dict` attribute whose initial value is a `defaultdict`, a `Counter` or an
        `OrderedDict`, an empty one. The attribute itself is a plain dict.
        """

    def stop_tracking(self) -> None:
        """Forget the values of the attributes, because a tree now has the state."""

    def storage_savepoint(self) -> AbstractContextManager[None]:
        """Undo what a block that raises has done to the machine's storage, if it has one."""
        return nullcontext()

    def change_storage[R](self, version: int, command: Callable[[], R]) -> R:
        """Run a command in a transaction of the machine's storage, if it has one."""
        return command()

    def read_storage[R](self, version: int, query: Callable[[], R]) -> R:
        """Likewise for a query."""
        return query()


def bookkeeping_of(machine: object) -> Bookkeeping:
    """Return that of an instance. Unlike `vars`, this reads no attribute from a tree."""
    bookkeeping: Bookkeeping = getattr(machine, Bookkeeping.KEY)
    return bookkeeping
