"""The URL `sqlite+paxos://`. SQLAlchemy finds this module through an entry point."""

from typing import Any, cast, override

from sqlalchemy import URL, Pool, StaticPool
from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite
from sqlalchemy.engine.interfaces import DBAPIConnection

from paxos.sqlite._dbapi.connection import connect


class Dialect(SQLiteDialect_pysqlite):
    """Connects to the database of the running call. A file in the URL is ignored."""

    driver = "paxos"
    supports_statement_cache = True

    @classmethod
    @override
    def get_pool_class(cls, url: URL) -> type[Pool]:
        return StaticPool

    @override
    def connect(self, *cargs: Any, **cparams: Any) -> DBAPIConnection:
        return cast("DBAPIConnection", connect(*cargs, **cparams))
