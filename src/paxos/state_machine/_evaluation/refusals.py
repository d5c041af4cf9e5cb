"""Finds out whether an error arose only because code got a view instead of a real container."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from paxos.state_machine._evaluation.shapes import Shape, View
from paxos.state_machine._evaluation.views import BaseView, Reader
from paxos.state_machine._evaluation.without_views import without_views


def suspects(error: BaseException, call: Reader) -> set[Shape]:
    """Return the shape of the view that may have caused this error or its causes, if any."""
    views = (suspect(cause, call, is_own=True) for cause in _causes(error)) if call.views else ()
    return {view._shape for view in views if view is not None}  # pyright: ignore[reportPrivateUsage] - hidden from users


def suspect(error: BaseException, call: Reader, *, is_own: bool) -> BaseView | None:
    """Return the latest view that may have caused an error.

    C code says no more than the name of the type that it got, or of the one that it wanted. The
    latter counts only if the error `is_own`, and not that of another thread.
    """
    text = _text_of(error)
    names_view = "View" in text
    if not names_view and not (is_own and isinstance(error, TypeError)):
        return None
    view: Any
    for view in reversed(call.views):
        if names_view:
            names = [cls.__name__ for cls in type(view).__mro__ if _is_view_class(cls)]
        else:
            names = [view._kind.__name__, "__dict__"]  # the latter is for `vars`
        if any(name in text for name in names):
            found: BaseView = view
            return found
    return None


def remove_views(error: BaseException, call: Reader) -> None:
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


def _is_view_class(cls: type) -> bool:
    return cls is not View and cls.__name__.endswith("View")


def _text_of(error: BaseException) -> str:
    try:
        return str(error)
    except Exception:  # noqa: BLE001 - the user's `__str__` can raise anything
        return ""
