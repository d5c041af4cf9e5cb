"""Builds nodes that break one rule, by replacing real classes with mutants."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, fields, replace
from functools import lru_cache
from importlib import import_module
from typing import Any, ClassVar, Self, TypeAlias, get_origin

from paxos.durable.disk import Disk
from paxos.heartbeat import HeartbeatNode
from paxos.log.log_node import LogMachine
from paxos.machine import Machine
from paxos.messages import Accept, Chosen, Envelope
from paxos.node import Acceptor, DurableState, Learner, Node, Proposer
from paxos.service import Save, Service, World, perform

AnyNode: TypeAlias = Node[str] | HeartbeatNode[str]
AnyMachine: TypeAlias = Machine[Any, DurableState[str], str]

type WithAccept[T] = tuple[T, Accept[str] | None]
"""A proposer after it receives a promise, and the Accept that it sends, if any."""

type WithChosen[T] = tuple[T, Chosen[str] | None]
"""A learner after it receives a vote, and the Chosen that it sends, if any."""

AnyService: TypeAlias = Service[Any, Any]
AnyWorld: TypeAlias = World[Any]
AnySave: TypeAlias = Save[Any]
Perform: TypeAlias = Callable[[AnyService, AnyWorld, AnySave | None], None]


class DiskProxy:
    """A proxy between a store and its real or simulated disk. Storage mutants override a method.

    A new proxy is created each time the store is opened.
    """

    def __init__(self, disk: Disk) -> None:
        self._disk = disk

    def __getattr__(self, name: str) -> Any:
        # `deepcopy` looks for methods before it sets `_disk`, so `self._disk` would recurse.
        disk = object.__getattribute__(self, "_disk")
        return getattr(disk, name)


class WorldProxy:
    """A proxy between `perform` and a world. Mutants override a method."""

    def __init__(self, service: AnyService, world: AnyWorld) -> None:
        self.service = service
        self.world = world

    def __getattr__(self, name: str) -> Any:
        return getattr(self.world, name)

    def deliver(self, own: Iterable[Envelope[Any]]) -> None:
        """Deliver the messages that the node sent to itself."""
        for envelope in own:
            self.service.receive(envelope, self.world.now())

    @classmethod
    def perform(cls, service: AnyService, world: AnyWorld, saved: AnySave | None = None) -> None:
        """Perform a service's effects through this proxy."""
        proxy: Any = cls(service, world)
        perform(service, proxy, saved)


class SendsEarly(LogMachine[Any]):
    """The base of mutants that send messages of the `early` types before saving their state."""

    early: ClassVar[tuple[type, ...]]
    includes_peers: ClassVar[bool] = True

    def _route(self, envelopes: Iterable[Envelope[Any]]) -> None:
        for envelope in envelopes:
            to_itself = envelope.recipient == envelope.sender.node_id
            if isinstance(envelope.message, self.early) and (to_itself or self.includes_peers):
                self._send += (envelope,)
            else:
                super()._route([envelope])


@dataclass(frozen=True)
class Breakage:
    """One mutant: a few subclasses that replace the real classes.

    All other parts of a node are real, and the real code has no switch for mutants.
    """

    classes: tuple[type, ...] = ()

    @classmethod
    def named(cls, *classes: str) -> Self:
        """Import mutant classes from this package by names such as `roles.NeverRetransmits`."""
        paths = (path.split(".") for path in classes)
        return cls(tuple(getattr(import_module(f"paxos.proof.rules.{m}"), n) for m, n in paths))

    def part[T](self, real: type[T]) -> type[T]:
        """Return the mutant that derives from this class, or else the class itself."""
        plain = get_origin(real) or real  # `Node` for `Node[str]`
        mutants: list[type[T]] = [mutant for mutant in self.classes if issubclass(mutant, plain)]
        return mutants[0] if mutants else real

    def has_own(self, real: type[object]) -> bool:
        """Whether a user's class, rather than a built-in mutant, replaces this class."""
        return not self.part(real).__module__.startswith("paxos.")

    def with_roles[T](self, node: Node[T]) -> Node[T]:
        """Return the same node with the mutant's proposer, acceptor and learner."""
        return replace(
            node,
            proposer=self.made_part(Proposer[T], node.proposer),
            acceptor=self.made_part(Acceptor[T], node.acceptor),
            learner=self.made_part(Learner[T], node.learner),
        )

    def disk[T](self, disk: T) -> T:
        """Wrap a disk in the mutant's proxy, if any. Call this each time the store is opened."""
        proxy: Any = self.part(DiskProxy)
        return disk if proxy is DiskProxy else proxy(disk)

    @property
    def perform(self) -> Perform:
        """The function that performs effects."""
        proxy = self.part(WorldProxy)
        return perform if proxy is WorldProxy else proxy.perform

    def made_part[T](self, real: type[T], value: T) -> T:
        """Return the same value as an instance of the mutant class."""
        mutant = self.part(real)
        if mutant is real:
            return value
        origin: Any = value
        return mutant(**{f.name: getattr(origin, f.name) for f in fields(origin) if f.init})


UNBROKEN = Breakage()


@lru_cache
def with_mutant(breakage: Breakage, real: type[object], mutant: type) -> Breakage:
    """Add a mutant of `real`. If another class already replaces `real`, combine the two."""
    existing = breakage.part(real)
    if existing is real:
        return Breakage((mutant, *breakage.classes))
    if issubclass(existing, mutant):
        return breakage
    metaclass: Any = type(existing)
    namespace = {"__module__": existing.__module__}  # for `has_own`
    combined = metaclass(existing.__name__, (existing, mutant), namespace)
    return Breakage((combined, *breakage.classes))
