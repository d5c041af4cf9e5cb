"""The names of stored queues. A suffix marks each one that the broker derives from a queue."""

import re
from typing import Final
from uuid import uuid4

from paxos import MisuseError

CONTROL: Final = ".pidbox"
"""The suffix of the exchanges and queues for remote control."""

EVENTS: Final = "celeryev."
"""The prefix of a monitor's queue."""

_SUBSCRIBER: Final = re.compile(r"#subscriber-[0-9a-f]{32}\Z")
_DERIVED: Final = re.compile(rf"#large\Z|#priority--?[0-9]+\Z|{_SUBSCRIBER.pattern}")


def check_queue_name(name: str) -> None:
    """Raise `MisuseError` if a name is that of a part of another queue."""
    if found := _DERIVED.search(name):
        raise MisuseError(
            f"the name of a queue must not end with {found[0]!r:.100}, because the broker uses "
            f"that for a part of the queue {name[: found.start()]!r:.100}: choose another name"
        )


def priority_level(name: str, step: int) -> str:
    """Return the stored queue for the priorities from `step` on."""
    return f"{name}#priority-{step}"


def new_copy(name: str) -> str:
    """Return a stored queue for the broadcasts to one subscriber."""
    return f"{name}#subscriber-{uuid4().hex}"


def is_private(name: str) -> bool:
    """Whether the messages of a stored queue are meant for one connection only."""
    return name.endswith(CONTROL) or _SUBSCRIBER.search(name) is not None
