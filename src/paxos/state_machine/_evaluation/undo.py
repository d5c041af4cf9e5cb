"""Undoes one call of an atomic command, while the command that made the call goes on."""

from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager

from paxos.state_machine._evaluation.shapes import View
from paxos.state_machine._types.contents import SCALARS, Contents


class Undo:
    """The steps that undo the running inner calls.

    A view logs each of its changes. Any other object is saved when an inner call can first reach
    it, so that a batch of such calls takes linear time.
    """

    def __init__(self) -> None:
        self.is_active = False
        self.saved_items = 0
        """How much has been copied so far."""

        self._steps: list[Callable[[], object]] = []
        self._saved: dict[int, object] = {}

    @contextmanager
    def savepoint(self, reachable: Iterable[object]) -> Generator[None]:
        """Undo the changes of a block that raises an exception."""
        was_active = self.is_active
        outer_saved = self._saved
        start = len(self._steps)
        self.is_active = True
        self._saved = {}
        try:
            self.save(reachable)
            yield
        except Exception:
            self.is_active = False
            while len(self._steps) > start:
                self._steps.pop()()
            raise
        finally:
            self.is_active = was_active
            self._saved = outer_saved
            if not was_active:
                self._steps.clear()

    def log(self, step: Callable[[], object]) -> None:
        """Add the inverse of a change."""
        self._steps.append(step)

    def save(self, values: Iterable[object]) -> None:
        """Save these values, and all in them that no view will report."""
        pending = list(values)
        for value in pending:  # grows during the loop
            if type(value) in SCALARS or isinstance(value, View) or id(value) in self._saved:
                continue
            self._saved[id(value)] = value
            contents = Contents(value)
            self.saved_items += len(contents.items)
            self._steps.append(contents.restore)
            pending += contents.inner()
