"""The arguments and the result of a method, for calls whose arguments travel by position.

Such a call is `[method, *arguments]`. A class that runs on every node sends them.
"""

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Final

from msgspec import Struct

from paxos.codec._decoders import type_info
from paxos.state_machine._types.schemas import arguments_of, has_keyword_only
from paxos.state_machine._types.unknown_fields import unknown_field_check
from paxos.state_machine._types.versions import VersionedCodec

WANTS_POSITIONS: Final = ContextVar("wants_positions", default=False)


def by_position[R](run: Callable[..., R], *arguments: object) -> R:
    """Run a command that every node runs. It may store the calls that it builds, in this form."""
    token = WANTS_POSITIONS.set(True)
    try:
        return run(*arguments)
    finally:
        WANTS_POSITIONS.reset(token)


class Positions:
    """The codecs of one method."""

    def __init__(self, function: Callable[..., object]) -> None:
        """Read the annotations. Raises `MisuseError` for a type that could differ between nodes."""
        struct, result = arguments_of(function)
        self.struct = struct
        """The arguments, tagged with the name of the method."""

        self.arguments = VersionedCodec[Struct](struct)
        self.result = VersionedCodec[Any](result)
        self.has_keyword_only = has_keyword_only(function)
        self.check_fields = unknown_field_check(type_info(struct))
        """Rejects a call with unknown fields, if its decoder cannot."""
