"""Optimistic transactions: one command validates what a client has read, and applies its writes."""

from itertools import groupby
from operator import itemgetter
from typing import Final, TypeAlias

from paxos.objects._machine.queues import QueueStore
from paxos.objects._machine.state import BULK_WRITES, fingerprint
from paxos.state_machine._classes.application import command, query, validates_first
from paxos.state_machine._errors import CommandError

Reads: TypeAlias = dict[str, tuple[str, dict[bytes, bytes | None]]]
"""By object: its declared type, and the `fingerprint` of each key that a transaction has read."""

PlainWrite: TypeAlias = tuple[str, bytes | None, bytes]
"""An object's name, a key and its new value. Without a key, the value is appended to a queue."""

_NAME: Final = itemgetter(0)


class TransactionStore(QueueStore):
    """Runs transactions. Their writes are ordinary commands, with the usual behavior."""

    @validates_first()
    @query
    def is_current(self, reads: Reads) -> bool:
        """Return whether all these keys still have the types and values that were read."""
        get = self.get
        for name, (kind, keys) in reads.items():
            if keys and name in self.objects and self.objects[name].kind != kind:
                return False
            for key, seen in keys.items():
                if fingerprint(get(name, kind, key)) != seen:
                    return False
        return True

    @validates_first()
    @command(since=BULK_WRITES)
    def transact_plain(self, reads: Reads, writes: list[PlainWrite]) -> bool:
        """Like `transact`, for calls of `put` and `append`. They cannot fail, so need no undo."""
        if not self.is_current(reads):
            return False
        for name, (kind, _) in reads.items():
            self._lookup(name, kind)  # raises if the object has another type
        if not reads.keys() >= set(map(_NAME, writes)):
            raise CommandError("a transaction writes to an object whose type it does not declare")
        append = self.append
        for name, run in groupby(writes, _NAME):
            kind, _ = reads[name]
            stored = self._get_or_create(name, kind)
            for _, key, value in run:
                if key is None:
                    append(name, kind, value)
                else:
                    self._set(stored, name, key, value)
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
