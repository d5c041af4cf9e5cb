"""The order of a command's writes, savepoints, timers and jobs, which a rollback must know."""

from bisect import bisect_right
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from operator import itemgetter
from typing import Final

from paxos.sqlite._language.actions import Action, Verb

caches: Final[list[Callable[[], None]]] = []
"""Each clears the rows that a framework keeps for the whole process."""


def clear_caches() -> None:
    """Make the frameworks forget rows that may be undone, or may have changed on another node."""
    for clear in caches:
        clear()


@dataclass(slots=True, eq=False)
class Savepoint:
    """A savepoint of the real connection."""

    name: str
    """It is `folded`."""

    moment: int
    author: object
    is_open: bool = True


class Journal:
    """What has happened in one call, and is not undone. Each event is a new *moment*."""

    def __init__(self) -> None:
        self.now = 0
        self.author: object = None
        """Who runs the present statement: a DB-API transaction or connection, or else `self.db`."""

        self.savepoints: list[Savepoint] = []
        """Those that are open, oldest first."""

        self.overruled = set[object]()
        """The authors of the writes that `self.db` has rolled back."""

        self._writes: list[tuple[int, object]] = []
        self._effects: list[tuple[int, Callable[[], None]]] = []

    def run_as(self, author: object, execute: Callable[..., object], *arguments: object) -> None:
        """Run a statement of this author."""
        outer = self.author
        try:
            self.author = author
            execute(*arguments)
        finally:
            self.author = outer

    def note_write(self) -> None:
        """Note that the present statement has changed a row or the schema."""
        self.now += 1
        self._writes.append((self.now, self.author))

    def note_effect(self, withdraw: Callable[[], None]) -> None:
        """Note a timer or a job, with the function that takes it out of the command."""
        self.now += 1
        self._effects.append((self.now, withdraw))

    def follow(self, action: Action) -> None:
        """Note a statement that has opened, released or rolled back a savepoint."""
        savepoints = self.savepoints
        if action.verb is Verb.SAVEPOINT:
            self.now += 1
            savepoints.append(Savepoint(action.name, self.now, self.author))
            return
        while savepoints[-1].name != action.name:
            savepoints.pop().is_open = False
        if action.verb is Verb.RELEASE:
            savepoints.pop().is_open = False
        else:
            self._undo_writes(savepoints[-1].moment)

    def _undo_writes(self, moment: int) -> None:
        undone = [author for _, author in self.writes_since(moment)]
        if not undone:
            return
        del self._writes[-len(undone) :]
        clear_caches()
        if self.author is None:  # a DB-API transaction knows better when it has begun
            self.overruled.update(undone)
            self.withdraw_effects(moment)

    def writes_since(self, moment: int) -> Iterator[tuple[int, object]]:
        """Yield the moment and the author of each later write, the latest first."""
        for write in reversed(self._writes):
            if write[0] <= moment:
                return
            yield write

    def has_effects_between(self, first: int, last: int) -> bool:
        """Whether a timer or a job was added after one moment, and before another."""
        position = bisect_right(self._effects, first, key=itemgetter(0))
        return position < len(self._effects) and self._effects[position][0] < last

    def withdraw_effects(self, moment: int) -> None:
        """Take the later timers and jobs out of the command."""
        while self._effects and self._effects[-1][0] > moment:
            _, withdraw = self._effects.pop()
            withdraw()
