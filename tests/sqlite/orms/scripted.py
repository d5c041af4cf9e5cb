"""Runs any function as a command or query of a plain instance."""

from paxos.state_machine import command, query


def scripted(base):
    """Return an instance of a subclass with `write(function)` and `read(function)`."""
    pending = []
    results = []

    class Scripted(base):
        @command
        def run_command(self) -> None:
            results.append(pending.pop()())

        @command(atomic=True)
        def run_atomic(self) -> None:
            results.append(pending.pop()())

        @query
        def run_query(self) -> None:
            results.append(pending.pop()())

        def write(self, function):
            return self._run(self.run_command, function)

        def write_atomic(self, function):
            return self._run(self.run_atomic, function)

        def read(self, function):
            return self._run(self.run_query, function)

        def _run(self, method, function):
            pending.append(function)
            method()
            return results.pop()

    return Scripted()
