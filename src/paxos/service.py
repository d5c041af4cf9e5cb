"""The contract between a node and its I/O layer, and the function that orders their effects.

A node (a `Machine`, or a service on top of one) decides what should happen. The I/O layer, called a
*world*, has the clock, the network and the disk. `perform` connects the two. It is the only code
that knows what must be durable before what is sent, so real servers, simulators and examples all
follow the same order.
"""

from collections import deque
from collections.abc import Hashable, Sequence
from typing import Any, NamedTuple, Protocol, TypeAlias

from paxos.errors import FaultError, MisuseError
from paxos.machine import Ready
from paxos.messages import Envelope

__all__ = ["Save", "Service", "World", "perform"]

ENOUGH_OUTPUTS = 256
"""The number of pending outputs at which to call `ready` before the next input, because a machine's
queue is bounded.
"""

NO_EFFECTS = Ready[Any, Any](None, (), (), ())
"""An empty `Ready`, which `perform` need not inspect."""

Envelopes: TypeAlias = Sequence[Envelope[Any]]


class Service[Input, D: Hashable](Protocol):
    """A sans-I/O node: a `Machine`, or a service on top of one."""

    def receive(self, input: Input, now: float) -> None:
        """Handle one input at this instant (seconds, monotonic)."""
        ...

    def ready(self) -> Ready[D, Any]:
        """Collect the effects to perform now."""
        ...

    def persisted(self, now: float) -> None:
        """Report that the last `persist` is on stable storage."""
        ...

    def failed(self, error: FaultError) -> None:
        """Report that the last `persist` has failed. The service stops."""
        ...

    @property
    def stopped(self) -> FaultError | None:
        """Why the service stopped, or None while it runs."""
        ...

    @property
    def outputs(self) -> int:
        """The number of uncollected effects."""
        ...

    @property
    def deadline(self) -> float | None:
        """When the service needs the next tick (seconds), or None."""
        ...


class ClientService[Input, D: Hashable](Service[Input, D], Protocol):
    """A service with clients. To shut it down, send it `Stop`, and drive it until `may_stop`."""

    @property
    def may_stop(self) -> bool:
        """Whether the node may exit after `Stop`, because it is no longer needed as the leader."""
        ...

    def give_up(self) -> None:
        """Reply to all waiting clients that their outcome is unknown. Call it before exiting."""
        ...


class Save[D: Hashable](NamedTuple):
    """A state that is being written to stable storage, and the messages that wait for it."""

    state: D
    then_send: Envelopes


class World[D: Hashable](Protocol):
    """The I/O layer of a node: a clock, a network, a disk, and the consumers of its events.

    Subclass it. For a bare `Machine`, you need to implement only the methods without a default.
    """

    def now(self) -> float:
        """Return the time (seconds, monotonic)."""
        ...

    def send(self, envelopes: Envelopes) -> None:
        """Send these envelopes to other nodes. Any of them may be lost."""
        ...

    def route(self, envelopes: Envelopes) -> Envelopes:
        """Send envelopes, and return those that the node addressed to itself.

        These bypass the network. Override this method only to observe them, or to deliver them like
        all others.
        """
        to_self: list[Envelope[Any]] = []
        to_others: list[Envelope[Any]] = []
        for envelope in envelopes:
            if envelope.recipient == envelope.sender.node_id:
                to_self.append(envelope)
            else:
                to_others.append(envelope)
        if to_others:
            self.send(to_others)
        return to_self or ()

    def save(self, save: Save[D]) -> bool:
        """Write a state to stable storage, and return whether the write has already finished.

        If it has not, call `perform(service, world, save)` when it does. If it fails, raise a
        `FaultError`, or later call the service's `failed`.
        """
        ...

    def tell(self, event: Any) -> None:
        """Publish an event."""
        ...

    def work(self, job: Any) -> None:
        """Start a disk task, after all earlier ones."""
        raise MisuseError(f"this world cannot run jobs: implement work() to handle {job!r}")

    def answer(self, client: Any, reply: Any) -> None:
        """Send a reply to a client."""
        raise MisuseError(
            f"this world has no clients: implement answer() for {client!r}: {reply!r}"
        )

    def catch_up(self, recipient: str, part: Any) -> None:
        """Send catch-up data to another node when its connection is idle. It may be lost."""
        return

    def note(self, note: Any) -> None:
        """Write a log message."""
        return


def perform[D: Hashable](
    service: Service[Any, D], world: World[D], saved: Save[D] | None = None
) -> None:
    """Perform the effects of a service until none are left. Call it after each input.

    It does not wait for the disk.

    Args:
        service: The node.
        world: The I/O layer that performs the effects.
        saved: A save that has just finished, if any.
    """
    to_self: deque[Envelope[Any]] = deque()  # the messages that the node has sent to itself
    while True:
        if saved is not None:
            to_self += world.route(saved.then_send)  # first: other nodes wait for these
            service.persisted(world.now())
            saved = None
        while to_self and service.outputs < ENOUGH_OUTPUTS and service.stopped is None:
            service.receive(to_self.popleft(), world.now())
        ready = service.ready()
        if ready is NO_EFFECTS or ready.is_empty:
            return
        if ready.send:
            to_self += world.route(ready.send)
        if ready.persist is not None:
            save = Save(ready.persist, ready.send_after_persist)
            saved = _save(service, world, save)  # None unless it has finished already
        elif ready.send_after_persist:
            to_self += world.route(ready.send_after_persist)
        _perform_local_effects(world, ready)


def _save[D: Hashable](service: Service[Any, D], world: World[D], save: Save[D]) -> Save[D] | None:
    """Start a save. Return it if it has already finished."""
    try:
        return save if world.save(save) else None
    except FaultError as error:
        service.failed(error)
        return None


def _perform_local_effects(world: World[Any], ready: Ready[Any, Any]) -> None:
    """Perform the effects that delay no other node: events, replies, disk tasks and logging."""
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
