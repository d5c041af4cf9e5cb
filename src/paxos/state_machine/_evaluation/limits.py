"""Keeps one call from using up the memory of its node."""

from types import FrameType
from typing import Final

from paxos.codec._decision import MAX_VALUE_BYTES
from paxos.errors import MisuseError
from paxos.state_machine._declarations.effects import CancelTimer, Effect, PutJob, SetTimer
from paxos.state_machine._types.sizes import is_far_larger

MAX_CHANGE_BYTES: Final = 32 << 20
"""The size limit for the changes, SQL, timers and jobs of one command."""

EFFECT_BYTES: Final = 64
"""What each timer or job counts besides its data, because even an empty one takes memory."""


def too_many_changes() -> MisuseError:
    """Return the error of a command that has exceeded `MAX_CHANGE_BYTES`."""
    return MisuseError(
        f"this command changes too much: the limit is {MAX_CHANGE_BYTES >> 20} MiB, with its "
        "timers, jobs and SQL. Divide the work among several commands"
    )


def size_of_effect(effect: Effect) -> int:
    """Return how much a timer or a job counts toward `MAX_CHANGE_BYTES`."""
    match effect:
        case SetTimer():
            return EFFECT_BYTES + len(effect.key) + len(effect.payload)
        case PutJob():
            return EFFECT_BYTES + len(effect.job)
        case CancelTimer():
            return EFFECT_BYTES + len(effect.key)


def measured[R](result: R) -> R:
    """Return a result, or raise `MisuseError` if it is too large to encode. Views do not count."""
    if is_far_larger(result, MAX_VALUE_BYTES):
        raise MisuseError(
            f"the result is far larger than the limit of {MAX_VALUE_BYTES} bytes: return less, and "
            "read the rest in pages with a query"
        )
    return result


def free_if_out_of_memory(error: BaseException) -> bool:
    """Return whether a `MemoryError` has led to this error. If so, free what its frames hold.

    Call this before anything else, because nearly everything needs memory.
    """
    cause: BaseException | None = error
    while cause is not None and not isinstance(cause, MemoryError):
        cause = cause.__context__
    if cause is None:
        return False
    free_frames(error)
    return True


def release_memory(error: BaseException) -> None:
    """Free what a call has built, if it has run out of memory, or was refused or abandoned.

    Its traceback would keep that until a garbage collection. After any other error, the variables
    stay, because error trackers show them.
    """
    if free_if_out_of_memory(error):
        return
    if isinstance(error, MisuseError) or not isinstance(error, Exception):
        free_frames(error)


def free_frames(error: BaseException) -> None:
    """Clear the variables of the functions that an error has ended. Its traceback stays."""
    cause: BaseException | None = error
    while cause is not None:
        step = cause.__traceback__
        while step is not None:
            _clear_with_callers(step.tb_frame)
            step = step.tb_next
        cause = cause.__context__


def _clear_with_callers(frame: FrameType | None) -> None:
    """Without memory, Python leaves frames out of a traceback."""
    try:
        while frame is not None:
            caller = frame.f_back
            frame.clear()
            frame = caller
    except RuntimeError, MemoryError:  # that frame is still running
        return
