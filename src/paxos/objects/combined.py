"""One log for your own state machine and the objects of this library.

Commands and snapshot chunks of objects begin with a byte with which no others begin. So a log of
your machine alone keeps its format and its digests, and can take up objects at any time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain, groupby
from typing import ClassVar, Final

from paxos.engine.long_poll import Topic, Topics
from paxos.errors import MisuseError
from paxos.objects.machine import Objects
from paxos.state_machine._typed.versions import added_as, added_of, parts_of, version_of
from paxos.state_machine.application import (
    StateMachine,
    TypedStateMachine,
    UnknownCommandError,
    name_of,
)

MARK: Final = b"\xc1"
"""The only byte that msgpack never uses."""


class Combined(StateMachine, Topics):
    """A state machine of your own, with objects beside it. `with_objects` makes a subclass of it.

    `version` and `active_version` hold a number for each of the two: see `version_of`.
    """

    undoes_failures: ClassVar[bool] = True

    make: ClassVar[type[TypedStateMachine]]
    """Your own machine's class."""

    may_be_added: ClassVar[bool] = True
    """Whether your machine may be added to a log that has objects alone."""

    def __init__(self) -> None:
        self.own = self.make()
        self.objects = Objects()
        self.has_objects = isinstance(self.own, Nothing)
        """Whether the log has activated objects. One without another machine always has them."""

        self.has_own = not added_of(self.version)
        """Whether your machine is active. One that was added to the log needs an activation."""

        self.has_objects |= not self.has_own

    @classmethod
    def for_log_of(cls, name: str) -> type[Combined]:
        """Return the class that runs this machine in a log of the machine with this name.

        In a log of objects alone, it behaves like the nodes without your machine until the log
        activates it. The log keeps its name.
        """
        if name != Nothing.machine_name or name == cls.machine_name or not cls.may_be_added:
            return cls
        version = cls.version + added_as(cls.machine_name, cls.make.version)
        return type(cls.__name__, (cls,), {"machine_name": name, "version": version})

    def start_tokens_at(self, position: int) -> None:
        """Skip the fencing tokens below this position, as soon as the log has objects."""
        if self.has_objects and self.objects.token < position:
            self.objects.run_kept(partial(self.objects.begin_anew, position))

    @property
    def active_version(self) -> int:
        """The versions that the log has activated."""
        objects = self.has_objects * self.objects.active_version
        return version_of(objects, self.own.active_version) + self.has_own * added_of(self.version)

    @active_version.setter
    def active_version(  # pyright: ignore[reportIncompatibleVariableOverride] - a property, too
        self, version: int
    ) -> None:
        objects, self.own.active_version = parts_of(version)
        self.has_objects, self.objects.active_version = objects > 0, max(objects, 1)
        self.has_own = added_of(version) == added_of(self.version)

    @property
    def _active(self) -> TypedStateMachine:
        """Your machine, or the one that the log has had until it activates yours."""
        return self.own if self.has_own else Nothing()

    def apply(self, command: bytes) -> bytes:
        """Have the machine that knows this command carry it out."""
        if command[:1] != MARK:
            return self._active.apply(command)
        if not self.has_objects:
            raise UnknownCommandError("nothing of this name can be called")  # as older code does
        return self.objects.apply(command[1:])

    def query(self, query: bytes) -> bytes:
        """Have the machine that knows this query answer it."""
        return self.objects.query(query[1:]) if query[:1] == MARK else self.own.query(query)

    def topics_of(self, query: bytes) -> list[Topic] | None:
        """Return the topics of a query of objects. Any command may change your machine's answer."""
        return self.objects.topics_of(query[1:]) if query[:1] == MARK else None

    def take_touched(self) -> list[Topic] | None:
        """Return the topics of objects that have changed since the previous call."""
        return self.objects.take_touched()

    def snapshot(self) -> Iterator[bytes]:
        """Yield the chunks of your machine, and then those of the objects, if there may be any."""
        own = self._active.snapshot()
        if not self.has_objects:
            return own
        return chain(own, (MARK + chunk for chunk in self.objects.snapshot()))

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Load both machines from a snapshot."""
        for machine, part in self._parts(chunks):
            machine.restore(part)

    def has_converted(self, chunks: Iterable[bytes]) -> bool:
        """Whether neither machine has lost anything from a snapshot of other code."""
        return all(machine.has_converted(part) for machine, part in self._parts(chunks))

    def _parts(
        self, chunks: Iterable[bytes]
    ) -> Iterator[tuple[TypedStateMachine, Iterator[bytes]]]:
        """Yield each machine with its chunks. Read them before the next machine."""
        for is_marked, part in groupby(chunks, lambda chunk: chunk[:1] == MARK):
            if is_marked:
                yield self.objects, (chunk[1:] for chunk in part)
            else:
                yield self.own, part

    def begin_anew(self, position: int) -> None:
        """Let both machines forget what belonged to a lost log."""
        for machine in (self._active, self.objects):
            machine.run_kept(partial(machine.begin_anew, position))

    def run_undone(self, run: Callable[[], object]) -> None:
        """Run this, and undo what it changes in the state of your machine."""
        self.own.run_undone(run)


class Nothing(TypedStateMachine):
    """The state machine of a program that uses objects only."""

    machine_name: ClassVar[str] = "paxos.objects"


def with_objects(own: type[TypedStateMachine] = Nothing) -> type[Combined]:
    """Return a state machine that is yours, and has objects too."""
    if isinstance(own, TypedStateMachine):
        raise MisuseError(f"the machine is a class, not an object of it: {own!r:.100}")
    if not getattr(own, "undoes_failures", False):
        raise MisuseError(f"derive {own.__name__} from TypedStateMachine to have objects beside it")
    body = {
        "make": own,
        "version": version_of(Objects.version, own.version),
        "machine_name": name_of(own()),
        "snapshot_stays": own.snapshot_stays,
        "__doc__": own.__doc__,
    }
    return type(own.__name__, (Combined,), body)
