"""What holds the state of a typed machine, and runs its encoded calls."""

from collections.abc import Iterator
from typing import Final, Protocol

BACKING: Final = "(backing)"
"""The key of its `Backing` in the `vars` of a machine, once its log carries records."""

HEAD: Final = b"\0paxos records\0"
"""How the first chunk of its snapshot begins. No chunk of an attribute does."""


class Backing(Protocol):
    """Replaces the methods of `TypedStateMachine` that have these names."""

    def apply(self, payload: bytes, /) -> bytes:
        """Handle an encoded call of a command."""
        ...

    def query(self, payload: bytes, /) -> bytes:
        """Run an encoded call of a query, and return its encoded result."""
        ...

    def snapshot(self) -> Iterator[bytes]:
        """Yield the state at the time of this call."""
        ...
