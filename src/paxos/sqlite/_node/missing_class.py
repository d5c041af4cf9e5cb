"""Takes the place of the user's class in a tool. Records need neither its code nor its scripts."""

from paxos.sqlite._node.machine import SQLiteStateMachine
from paxos.state_machine._once.switch import MissingClass


class MissingDatabaseClass(MissingClass, SQLiteStateMachine):
    """A `MissingClass` that has a database."""
