"""A replicated state machine whose state is in an SQLite database on each node."""

from paxos.sqlite._calls.database import Database
from paxos.sqlite._dbapi.connection import connect
from paxos.sqlite._node.machine import SQLiteStateMachine
from paxos.sqlite._node.migration import migration
from paxos.sqlite._plain_files.backups import export_backup
from paxos.sqlite._plain_files.importing import import_database

__all__ = [
    "Database",
    "SQLiteStateMachine",
    "connect",
    "export_backup",
    "import_database",
    "migration",
]
