"""The contract between a node and its world, and the one function that knows the order of effects.

A node (a `Machine`, or a service on top of one) decides what should happen. A world makes it
happen: it has a clock, a network and a disk. `perform` stands between them. It alone knows what may
leave before what, so all worlds follow the same order: real servers, simulators and examples.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable, Sequence
from typing import Any, Generic, NamedTuple, Protocol, TypeAlias, TypeVar

from paxos.errors import FaultError, MisuseError
from paxos.machine import Ready
from paxos.messages import Envelope

__all__ = ["ClientService", "Save", "Service", "World", "perform"]

ENOUGH_OUTPUTS = 256
"""At this many outputs, take them before the next input: a machine limits how many it keeps."""

Envelopes: TypeAlias = Sequence[Envelope[Any]]

D = TypeVar("D", bound=Hashable)
I_contra = TypeVar("I_contra", contravariant=True)


class Service(Protocol[I_contra, D]):
    """A node that decides, and does no I/O: a `Machine`, or a service on top of one."""

    def receive(self, input: I_contra, now: float) -> None:
        """Handle one input at this instant (seconds, monotonic)."""
        ...

    def ready(self) -> Ready[D, Any]:
        """Take the effects to perform now."""
        ...

    def persisted(self, now: float) -> None:
        """Hear that the last `persist` is on stable storage."""
        ...

    def failed(self, error: FaultError) -> None:
        """Hear that it is not, and never will be: the service stops."""
        ...

    @property
    def stopped(self) -> FaultError | None:
        """Why it stopped, or None while it runs."""
        ...

    @property
    def outputs(self) -> int:
        """How many effects wait to be taken."""
        ...

    @property
    def deadline(self) -> float | None:
        """When it needs the next tick (seconds), or None."""
        ...


class ClientService(Service[I_contra, D], Protocol[I_contra, D]):
    """A service with clients. To stop it, give it `Stop`, and go on until it `may_stop`."""

    @property
    def may_stop(self) -> bool:
        """After `Stop`: whether the others can do without it."""
        ...

    def give_up(self) -> None:
        """Tell all waiting clients that their outcome is unclear. Perform that, and end it."""
        ...


class Save(NamedTuple, Generic[D]):
    """A state on its way to stable storage, and the messages that wait for it."""

    state: D
    then_send: Envelopes


class World(Protocol[D]):
    """A clock, a network, a disk, and those who listen to the node.

    Derive your world from it. A bare machine needs the methods without a default only.
    """

    def now(self) -> float:
        """Return the time (seconds, monotonic)."""
        ...

    def send(self, envelopes: Envelopes) -> None:
        """Send these envelopes to other nodes. Any of them may be lost."""
        ...

    def route(self, envelopes: Envelopes) -> Envelopes:
        """Send envelopes. Return those of the node to itself, which skip the network.

        Override it only to see those as well, or to deliver them like all others.
        """
        others = [each for each in envelopes if each.recipient != each.sender.node_id]
        if others:
            self.send(others)
        if len(others) == len(envelopes):
            return ()
        return [each for each in envelopes if each.recipient == each.sender.node_id]

    def save(self, save: Save[D]) -> bool:
        """Bring a state to stable storage. Return whether it is there already.

        If not, call `perform(service, world, save)` when it is. If it fails, raise a `FaultError`,
        or later call `failed` of the service.
        """
        ...

    def tell(self, event: Any) -> None:
        """Publish an event."""
        ...

    def work(self, job: Any) -> None:
        """Begin a job for the disk, after all earlier ones."""
        raise MisuseError(f"this world does no jobs: write work() for {job!r}")

    def answer(self, client: Any, reply: Any) -> None:
        """Answer a client."""
        raise MisuseError(f"this world has no clients: write answer() for {client!r}: {reply!r}")

    def catch_up(self, recipient: str, part: Any) -> None:
        """Send another node a part of what it has missed, when its link is idle. It may be lost."""
        return

    def note(self, note: Any) -> None:
        """Write a line for people."""
        return


def perform(service: Service[Any, D], world: World[D], saved: Save[D] | None = None) -> None:
    """Perform the effects of a service until none are left. Call it after each input.

    It does not wait for the disk. When a save has ended, pass it as `saved`.
    """
    own: deque[Envelope[Any]] = deque()
    while True:
        if saved is not None:
            own += world.route(saved.then_send)  # first, because other nodes wait for it
            service.persisted(world.now())
            saved = None
        while own and service.outputs < ENOUGH_OUTPUTS and service.stopped is None:
            service.receive(own.popleft(), world.now())
        ready = service.ready()
        if ready.is_empty:
            return
        if ready.send:
            own += world.route(ready.send)
        if ready.persist is not None:
            saved = _save(service, world, Save(ready.persist, ready.send_after_persist))
        elif ready.send_after_persist:
            own += world.route(ready.send_after_persist)
        _tell(world, ready)


def _save(service: Service[Any, D], world: World[D], save: Save[D]) -> Save[D] | None:
    """Begin a save. Return it if it has ended already."""
    try:
        return save if world.save(save) else None
    except FaultError as error:
        service.failed(error)
        return None


def _tell(world: World[Any], ready: Ready[Any, Any]) -> None:
    """Perform the effects that no other node waits for."""
    for job in ready.jobs:
        world.work(job)
    for recipient, part in ready.parts:
        world.catch_up(recipient, part)
    for client, reply in ready.replies:
        world.answer(client, reply)
    for event in ready.events:
        world.tell(event)
    for note in ready.notes:
        world.note(note)
