"""Finds out whether an error arose only because code got a view instead of a real container."""

from collections.abc import Iterator
from contextlib import suppress

from paxos.state_machine._evaluation.execution import Execution
from paxos.state_machine._evaluation.shapes import Shape
from paxos.state_machine._evaluation.without_views import without_views


def suspects(error: BaseException, call: Execution) -> set[Shape]:
    """Return the shape of the latest view that may have caused this error, if there is one.

    C code says no more than the name of the type that it got, or of the one that it wanted.
    """
    if not call.views:
        return set()
    for cause in _causes(error):
        text = _text_of(cause, call)
        for view in reversed(call.views):
            names_view = any(cls.__name__ in text for cls in type(view).__mro__[:2])
            wanted = (view._shape.kind.__name__, "__dict__")  # the latter is for `vars`
            names_kind = isinstance(cause, TypeError) and any(name in text for name in wanted)
            if names_view or (names_kind and "View" not in text):
                return {view._shape}
    return set()


def remove_views(error: BaseException, call: Execution) -> None:
    """Let an error outlive its call."""
    if not call.views:
        return
    for cause in _causes(error):
        with suppress(RecursionError):  # it refers to itself
            object.__setattr__(cause, "args", without_views(cause.args))  # it may be frozen
            cause.__dict__.update(without_views(cause.__dict__))


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    visited: set[int] = set()
    while error is not None and id(error) not in visited:
        visited.add(id(error))
        yield error
        error = error.__cause__ or error.__context__


def _text_of(error: BaseException, call: Execution) -> str:
    refused = set(call.refused)  # printing a view here is no reason to run again
    try:
        return str(error)
    except Exception:  # noqa: BLE001 - the user's `__str__` can raise anything
        return ""
    finally:
        call.refused = refused
