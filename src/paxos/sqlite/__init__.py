"""A replicated state machine whose state is in an SQLite database on each node."""

from paxos.sqlite._backups import export_backup
from paxos.sqlite._database import Database
from paxos.sqlite._dbapi.connection import connect
from paxos.sqlite._import import import_database
from paxos.sqlite._machine import SQLiteStateMachine

__all__ = ["Database", "SQLiteStateMachine", "connect", "export_backup", "import_database"]
