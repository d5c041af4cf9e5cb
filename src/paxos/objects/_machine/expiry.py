"""Names that have moved, until their importers follow."""

from paxos.objects._machine.keys import THERE

__all__ = ["THERE"]
