"""The checksums of the rows that each statement of a command has written. No I/O."""

from collections.abc import Sequence

from paxos.sqlite._language.actions import Verb


class Checksums:
    """Collects them on the leader. A statement whose rows are not kept has None."""

    def __init__(self) -> None:
        self.values: list[int | None] = []
        self._starts: list[int] = []
        """For each open savepoint, the first statement that a rollback would undo."""

    def follow(self, verb: Verb, depth: int) -> None:
        """Note a statement after which this many savepoints are open."""
        del self._starts[depth:]
        count = len(self.values)
        if verb is Verb.SAVEPOINT:
            self._starts.append(count)
        elif verb is Verb.ROLLBACK_TO:
            start = self._starts[-1]
            self.values[start:] = [None] * (count - start)
            self._starts[-1] = count


def first_difference(expected: Sequence[int | None], found: Sequence[int]) -> int | None:
    """Return the first statement that differs, unless later ones make up for all differences."""
    if expected == found:
        return None
    errors: dict[int, int] = {}
    for index, (leaders, own) in enumerate(zip(expected, found, strict=True)):
        if leaders is not None and leaders != own:
            errors[index] = own - leaders
    return min(errors) if sum(errors.values()) & 0xFFFF_FFFF else None
