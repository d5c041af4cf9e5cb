"""The shape of a time of day."""

from datetime import time
from typing import Any

from paxos.state_machine._evaluation.shapes import Seen, Shape


class TimeOfDay(Shape):
    """A `time`. Its text has no room for seconds in its offset."""

    is_exact = False
    is_inspected = True

    def inspect(self, value: Any, seen: Seen) -> None:
        if isinstance(value, time) and value.utcoffset():
            self.check_intact(value)
