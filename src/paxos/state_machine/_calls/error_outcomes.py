"""Turns the exception of a command that ran on the leader into what its record stores."""

from contextlib import suppress

from paxos.state_machine._calls.error_details import describe_error, describe_exception
from paxos.state_machine._calls.sessions import Verdict, rejection_of
from paxos.state_machine._errors import (
    MAX_REASON_LENGTH,
    CommandError,
    MalformedCommandError,
    UnknownCommandError,
)

_BASES: dict[Verdict, type[CommandError]] = {
    Verdict.REJECTED: CommandError,
    Verdict.MALFORMED: MalformedCommandError,
    Verdict.UNKNOWN_COMMAND: UnknownCommandError,
}


def outcome_of_error(error: BaseException) -> tuple[Verdict, bytes, bytes]:
    """Return the verdict, the message and the details for a `DetailedOutcome`. Never fails."""
    if isinstance(error, CommandError):
        verdict, message = rejection_of(error)
        message = message[: 4 * MAX_REASON_LENGTH]  # 4 bytes per character
        if type(error) is _BASES[verdict]:
            return verdict, message, b""
        reason = message.decode(errors="ignore")
        return verdict, message, describe_error(error, _BASES[verdict], reason)
    text = ""
    with suppress(Exception):  # its `__str__` may be broken
        text = str(error)[:MAX_REASON_LENGTH]
    # The name is for failed timers, and for callers that lack the class.
    name = type(error).__name__
    reason = f"{name}: {text}" if text else name
    return Verdict.REJECTED, reason.encode(errors="replace"), describe_exception(error, text)
