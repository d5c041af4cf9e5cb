"""One replica with a database, whose log of old calls a test writes by hand."""

from contextlib import suppress
from functools import partial
from unittest.mock import patch

from paxos.log.entries import Commands
from paxos.objects import with_objects
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import (
    ActivateVersion,
    ClientRequest,
    Replica,
    command,
    encode_request,
    query,
)
from paxos.state_machine._database.storage import Place
from paxos.state_machine._disk import stored
from paxos.state_machine._disk.migrations import scripted_storage_of
from paxos.state_machine._types.versions import version_of
from sqlite.earlier import ClassicSQLite, request_for

NOW = 1_000_000_000.25
"""2001-09-09 01:46:40.250"""

functions = []
"""What `App.do` and `App.look` can call."""


class App(SQLiteStateMachine):
    machine_name = "App"
    query_seconds = 60

    @command
    def run(self, script: str) -> None:
        self.db.executescript(script)

    @command
    def hide(self, script: str) -> None:
        with suppress(Exception):
            self.db.executescript(script)

    @command
    def do(self, index: int) -> str:
        return repr(functions[index](self.db))

    @query
    def look(self, index: int) -> str:
        return repr(functions[index](self.db))

    @query
    def read(self, sql: str) -> str:
        return repr(self.db.execute(sql).fetchall())


def app(*migrations):
    return type("App", (App,), {"migrations": migrations})


def classic(*migrations):
    return type("App", (App, ClassicSQLite), {"migrations": migrations})


def index_of(function):
    functions.append(function)
    return len(functions) - 1


class Solo:
    def __init__(self, *migrations, directory=None, log=None, objects=8):
        self._make = with_objects(app(*migrations))
        place = Place(str(directory or ""), "the owner")
        self.replica = Replica(partial(stored.made_at, place, self._make))
        self.machine = self.replica.machine
        self.log = []
        time = ClientRequest(None, 0, 0, self.machine.time_command(NOW))
        for request in log or [ActivateVersion(version_of(objects, 1), 0), time]:
            self.append(request)

    @property
    def version(self):
        return self.machine.own.active_version

    @property
    def guard(self):
        return scripted_storage_of(self.machine).guard

    def append(self, request):
        self.log.append(request)
        entry = Commands((encode_request(request),))
        (outcome,) = self.replica.apply(self.replica.applied_below, entry)
        return outcome

    def call(self, call):
        return call.decode(self.append(ClientRequest(None, 0, 0, call.payload)).value())

    def run(self, script):
        self.call(App.run.call(script))

    def do(self, function):
        return self.call(App.do.call(index_of(function)))

    def look(self, function):
        call = App.look.call(index_of(function))
        return call.decode(self.replica.query(call.payload).value())

    def rows(self, sql):
        return self.machine.own.db.execute(sql).fetchall()

    def migrate(self):
        """Log all pending migrations, and return why they were refused."""
        versions = range(self.version + 1, self.machine.own.version + 1)
        storage = scripted_storage_of(self.machine)
        run_scripts = storage.run_scripts
        failures = []

        def run_and_tell(*arguments):
            failures.append(run_scripts(*arguments))
            return failures[-1]

        with patch.object(storage, "run_scripts", run_and_tell):
            self.append(request_for(storage, versions, len(self.log)))
        return "".join(failures)

    def check_copy(self):
        stream = self.replica.snapshot()
        chunks = list(stream)
        Replica(self._make).restore(stream.description, chunks)

    def kill(self):
        stored.close(self.machine)
