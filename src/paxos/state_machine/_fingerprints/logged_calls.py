"""The former place of `name_of_call`."""

from paxos.state_machine._inspection.logged_calls import name_of_call

__all__ = ["name_of_call"]
