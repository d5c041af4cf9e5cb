"""The envelope of a user's command that may take effect only while some locks are held."""

from typing import Final, NamedTuple, TypeAlias

from msgspec import msgpack

from paxos.codec._decision import UNREADABLE
from paxos.codec._decoders import msgpack_decoder
from paxos.state_machine._types.versions import OBJECTS_MARK

FENCE_MARK: Final = OBJECTS_MARK + b"\xc1"
"""No other command starts with this. Before version 9, the objects reject it as unknown."""

Fences: TypeAlias = list[tuple[str, int]]
"""The name and the fencing token of each lock."""


class FencedCall(NamedTuple):
    """A command of the user's class, and the locks that it depends on."""

    fences: Fences
    command: bytes


def fence_call(fences: Fences, command: bytes) -> bytes:
    """Put a command of the user's class into an envelope."""
    return FENCE_MARK + msgpack.encode((fences, command))


def split_fences(command: bytes) -> FencedCall:
    """Open an envelope. Any other command, even a malformed envelope, is returned unchanged."""
    if not command.startswith(FENCE_MARK):
        return FencedCall([], command)
    try:
        call: FencedCall = msgpack_decoder(FencedCall).decode(command[len(FENCE_MARK) :])
    except UNREADABLE:
        return FencedCall([], command)
    if call.command.startswith(OBJECTS_MARK):  # the objects have commands of their own for this
        return FencedCall([], command)
    return call


def without_fences(command: bytes) -> bytes:
    """Return the command in an envelope, and any other command unchanged."""
    return split_fences(command).command if command.startswith(FENCE_MARK) else command


def is_for_objects(command: bytes) -> bool:
    """Whether a command goes to the shared objects, and not to the user's class."""
    if command.startswith(FENCE_MARK):
        command = split_fences(command).command
    return command.startswith(OBJECTS_MARK)
