"""Lets a test write the log of an earlier release, in which a class with a database was classic."""

import zlib

from msgspec import msgpack

from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine._calls.sessions import Migrate


class ClassicSQLite(SQLiteStateMachine):
    """Its cluster logs calls, and never crosses the boundary."""

    runs_on_every_node = True

    @classmethod
    def _refuse_classic(cls):
        """Accept the flag, as those releases did."""


def request_for(storage, versions, number):
    """Return the entry that carries the scripts of these versions."""
    scripts = [storage.script(version) for version in versions]
    return Migrate(versions.start, zlib.compress(msgpack.encode(scripts)), number)
