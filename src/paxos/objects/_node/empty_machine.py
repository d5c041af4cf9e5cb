"""The default state machine of a node. Clients import it too."""

from typing import ClassVar

from paxos.state_machine._classes.application import TypedStateMachine


class EmptyMachine(TypedStateMachine):
    """The state machine of an application that uses only objects."""

    machine_name: ClassVar[str] = "paxos.objects"
