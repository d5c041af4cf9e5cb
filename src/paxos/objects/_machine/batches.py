"""Names that have moved, until their importers follow."""

from paxos.objects._machine.queues import MAX_BATCH, MAX_BATCH_BYTES

__all__ = ["MAX_BATCH", "MAX_BATCH_BYTES"]
