"""The command or query that runs on this thread, for `self.db` and for `connect`."""

import asyncio
import sys
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from importlib import import_module
from typing import Final

from paxos.errors import MisuseError
from paxos.sqlite._calls.database import Database
from paxos.sqlite._calls.journal import caches, clear_caches
from paxos.sqlite._dbapi.scope import Scope
from paxos.state_machine._database.rows import effect_followers

_ADAPTERS: Final = {
    "django.db": "paxos.sqlite._dbapi.for_django",
    "peewee": "paxos.sqlite._dbapi.for_peewee",
    "sqlalchemy": "paxos.sqlite._dbapi.for_sqlalchemy",
}
"""The module that shows that an ORM is in use, and the one whose import adapts it."""

_adapted: Final = set[str]()

refuses_event_loop: Final[list[Callable[[], bool]]] = []
"""Each returns whether its ORM must not see an event loop."""

settings_checks: Final[list[Callable[[], None]]] = []
"""Each raises `MisuseError` if its ORM is set up wrongly."""

around_plain_calls: Final[list[Callable[[Scope], AbstractContextManager[None]]]] = []
"""Each returns a block in which a call of a plain instance runs."""


class _Thread(threading.local):
    scope: Scope | None = None


_thread: Final = _Thread()


def current() -> Database | None:
    """Return the database of the innermost command or query on this thread, if there is one."""
    scope = _thread.scope
    return None if scope is None else scope.database


def running_scope() -> Scope | None:
    """Return what the connections have open in that command or query."""
    return _thread.scope


def require_scope() -> Scope:
    """Like `running_scope`, but raise `MisuseError` if there is none."""
    scope = _thread.scope
    if scope is None:
        raise MisuseError(
            "paxos.sqlite.connect works only in a command or query of an SQLiteStateMachine, on "
            "its own thread. Move this database access into one, and return plain values instead "
            "of lazy ORM objects"
        )
    return scope


def _note_effect(withdraw: Callable[[], None]) -> None:
    scope = _thread.scope
    if scope is not None:
        scope.note_effect(withdraw)


effect_followers.append(_note_effect)


def adapt_orms() -> None:
    """Adapt each ORM that the program has imported by now."""
    for orm, adapter in _ADAPTERS.items():
        if sys.modules.get(orm) and orm not in _adapted:
            import_module(adapter)
            _adapted.add(orm)


def check_orms() -> None:
    """Raise `MisuseError` for a setting of an ORM with which each call would fail."""
    adapt_orms()
    for check in settings_checks:
        check()


def run_as_current[R](scope: Scope, method: Callable[[], R]) -> R:
    """Run the user's command or query, and then reset the ORMs that it has used."""
    adapt_orms()
    outer = _thread.scope
    loop = _loop_to_hide()
    try:
        if loop is not None:
            asyncio._set_running_loop(None)  # pyright: ignore[reportPrivateUsage] - it is exported
        scope.outer = outer
        _thread.scope = scope
        if caches:
            clear_caches()
        is_wrapped = around_plain_calls and scope.is_on_plain_instance
        result = _run_wrapped(scope, method) if is_wrapped else method()
        scope.look_for_loss()
        return result
    finally:
        try:
            if caches:
                clear_caches()
            if outer is None:
                scope.clean_up()
            else:  # a command has called a plain instance, and still needs the state of its ORMs
                outer.cleanups.update(scope.cleanups)
        finally:
            scope.has_ended = True
            _thread.scope = outer
            if loop is not None:
                asyncio._set_running_loop(loop)  # pyright: ignore[reportPrivateUsage] - as above


def _run_wrapped[R](scope: Scope, method: Callable[[], R]) -> R:
    with ExitStack() as stack:
        for around in around_plain_calls:
            stack.enter_context(around(scope))
        return method()


def _loop_to_hide() -> asyncio.AbstractEventLoop | None:
    """A direct call blocks the event loop of its caller, with or without an ORM."""
    loop = asyncio._get_running_loop()  # pyright: ignore[reportPrivateUsage] - it is exported
    if loop is not None and any(refuses() for refuses in refuses_event_loop):
        return loop
    return None
