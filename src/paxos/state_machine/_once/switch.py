"""Switches a replica's machine from calls to records, and loads the snapshots of both."""

from collections.abc import Iterable, Iterator
from itertools import chain, islice

from paxos.errors import MisuseError
from paxos.state_machine._calls.composite import Composite, own_machine
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._classes.mode import Mode, mode_of, why_classic
from paxos.state_machine._evaluation.blueprint import blueprint_of
from paxos.state_machine._once.recorded import HEAD, Recorded, recorded_of
from paxos.state_machine._tree.tree import Tree
from paxos.state_machine._typed.versions import OBJECTS_MARK


class Switch:
    """Knows whether this node's code can work with records."""

    def __init__(self, machine: StateMachine) -> None:
        """`machine` must be in its initial state."""
        own = own_machine(machine)
        self.mode = mode_of(own)
        self.blueprint = blueprint_of(own) if self.mode is Mode.ONCE else None
        self.why_classic = "" if self.mode is Mode.ONCE else why_classic(own)

    def start_records(self, machine: StateMachine) -> None:
        """Give the machine of a new cluster an empty tree."""
        if recorded_of(machine) is None:
            self._attach(Recorded(Tree()), machine)

    def restore(self, machine: StateMachine, chunks: Iterator[bytes]) -> None:
        """Load the chunks of a snapshot into a new machine. Any thread may call this."""
        head = list(islice(chunks, 1))
        chunks = chain(head, chunks)
        if not head or not head[0].startswith(HEAD):
            machine.restore(chunks)
            return
        first_of_objects: list[bytes] = []
        self._attach(Recorded.restore(_until_objects(chunks, first_of_objects)), machine)
        if isinstance(machine, Composite):
            machine.restore(chain(first_of_objects, chunks))

    def _attach(self, recorded: Recorded, machine: StateMachine) -> None:
        if self.blueprint is None:
            raise MisuseError(
                "this cluster runs each command on its leader only, and cannot go back to running "
                f"them on every node. But {self.why_classic}"
            )
        recorded.attach(machine, self.blueprint)


def _until_objects(chunks: Iterable[bytes], first_of_objects: list[bytes]) -> Iterator[bytes]:
    for chunk in chunks:
        if chunk.startswith(OBJECTS_MARK):
            first_of_objects.append(chunk)
            return
        yield chunk
