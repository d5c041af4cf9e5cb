"""Names that have moved, until their importers follow."""

from paxos.objects._machine.locks import QUEUE
from paxos.objects._machine.state import BOUNDED
from paxos.objects._machine.timers import LONGEST_TICK

__all__ = ["BOUNDED", "LONGEST_TICK", "QUEUE"]
