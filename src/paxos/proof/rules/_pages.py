"""The mutant of a read in several pages. Its rule is described in `locks.md`."""

from paxos.objects._machine.machine import Objects
from paxos.objects._machine.many_keys import ManyKeys
from paxos.state_machine._classes.application import query


class HidesChangesBetweenPages(Objects):
    """Answers each page as if the object had not changed since the previous one."""

    @query
    def values_since(
        self: ManyKeys, name: str, kind: str, keys: list[bytes], number: int
    ) -> tuple[int | None, list[bytes | None]] | None:
        return number, self.get_many(name, kind, keys)
