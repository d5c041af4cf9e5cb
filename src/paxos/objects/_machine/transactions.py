"""Optimistic transactions: one command validates what a client has read, and applies its writes."""

from typing import TypeAlias

from paxos.objects._machine.keys import KeyStore
from paxos.objects._machine.state import fingerprint
from paxos.state_machine._classes.application import command, query, validates_first
from paxos.state_machine._errors import CommandError

Reads: TypeAlias = dict[str, tuple[str, dict[bytes, bytes | None]]]
"""By object: its declared type, and the `fingerprint` of each key that a transaction has read."""


class TransactionStore(KeyStore):
    """Runs transactions. Their writes are ordinary commands, with the usual behavior."""

    @validates_first()
    @query
    def is_current(self, reads: Reads) -> bool:
        """Return whether all these keys still have the types and values that were read."""
        for name, (kind, keys) in reads.items():
            for key, seen in keys.items():
                if name in self.objects and self.objects[name].kind != kind:
                    return False
                if fingerprint(self.get(name, kind, key)) != seen:
                    return False
        return True

    @command(since=3)
    def transact(self, reads: Reads, writes: list[bytes]) -> bool:
        """Apply all the writes if the reads are still current. Otherwise, return False.

        `reads` also lists the objects that are only written, so that their types are checked first.
        The client has already run the commands on the values that it read, so no counter overflows.
        """
        if not self.is_current(reads):
            return False
        for name, (kind, _) in reads.items():
            self._lookup(name, kind)  # raises if the object has another type
        try:
            for write in writes:
                self.apply(write)
        except CommandError as error:  # a client bug. Re-raise as an error that causes a rollback
            raise ValueError(f"a transaction contains an invalid write: {error}") from None
        return True
