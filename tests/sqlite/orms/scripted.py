"""Runs any function as a command or query of a plain instance."""

from paxos.state_machine import command, query


class Innermost:
    """A function has no `self`, so this stands for that of the call in which it runs."""

    def __init__(self, plain, running):
        vars(self).update(plain=plain, running=running)

    def __getattr__(self, name):
        return getattr(self.running[-1] if self.running else self.plain, name)

    def __setattr__(self, name, value):
        setattr(self.plain, name, value)


def scripted(base):
    """Return an instance of a subclass with `write(function)` and `read(function)`."""
    pending = []
    results = []
    instances = []

    def run_next(own):
        instances.append(own)
        try:
            results.append(pending.pop()())
        finally:
            instances.pop()

    class Scripted(base):
        @command
        def run_command(self) -> None:
            run_next(self)

        @command(atomic=True)
        def run_atomic(self) -> None:
            run_next(self)

        @query
        def run_query(self) -> None:
            run_next(self)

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

    return Innermost(Scripted(), instances)
