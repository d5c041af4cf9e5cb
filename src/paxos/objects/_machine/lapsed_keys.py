"""Names that have moved, until their importers follow."""

from paxos.objects._machine.ephemeral import KEEPS_REWRITTEN

__all__ = ["KEEPS_REWRITTEN"]
