"""The locks that fence a write by default: those of the blocks in whose context it runs."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Generator
from contextlib import contextmanager
from contextvars import Context, ContextVar, Token
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

from paxos.errors import MisuseError
from paxos.objects._client.names import stored_text
from paxos.objects._leases.lock_handle import HeldLock, Holding
from paxos.objects._machine.locks import not_held
from paxos.state_machine._errors import CommandError
from paxos.state_machine._fenced_calls import Fences

SCOPES: Final[ContextVar[tuple[Scope, ...]]] = ContextVar("paxos lock scopes", default=())
"""The enclosing blocks of all clients, outermost first. Tasks inherit them, as may threads."""


class Enclosing(NamedTuple):
    """The locks of the enclosing blocks, in place of the `holding` of a write."""

    fences: Fences


Guard: TypeAlias = Holding | Enclosing


class FenceOwner(Protocol):
    """The `Locks` of a client."""

    @property
    def is_closed(self) -> bool:
        """Whether the client can no longer write."""
        ...


class Fence:
    """The lock of one block, as the writes of that block and of its tasks see it."""

    def __init__(self, owner: FenceOwner, lock: str, held: HeldLock) -> None:
        """`lock` is the stored form of the name."""
        self.owner = owner
        self.lock = lock
        self.held = held
        self.is_released = False
        """Whether the block has ended with its lock intact. The fence then has no effect."""

        self._was_lost = False
        self._leaving: asyncio.Future[None] | None = None
        """Completes when the outcome of the release is known. None until the block exits."""

    @property
    def is_lost(self) -> bool:
        """Whether this client knows that the lock is lost."""
        return self._was_lost or (self._leaving is None and self.held.is_lost)

    @property
    def is_void(self) -> bool:
        """Whether it can never affect a write again."""
        return self.is_released or self.owner.is_closed

    def begin_leaving(self) -> None:
        """Record that the block is about to release its lock."""
        self._was_lost = self.is_lost
        self._leaving = asyncio.get_running_loop().create_future()

    def end(self, *, was_lost: bool) -> None:
        """Record that the block has ended."""
        self._was_lost |= was_lost
        self.is_released = not self._was_lost
        if self._leaving is not None:
            self._leaving.set_result(None)

    def has_caused(self, error: CommandError) -> bool:
        """Whether the log has rejected a write because of this fence."""
        return error.args == not_held(self.lock, self.held.fencing_token).args

    async def settle_rejection(self) -> None:
        """Find out whether the lock is lost, or the block's own release overtook the write."""
        if self._leaving is None:
            self._was_lost = True
        elif not self._leaving.done():
            await asyncio.wait([self._leaving])


class Scope:
    """Applies a fence to the current context, and to the copies that are made until `leave`."""

    def __init__(self, fence: Fence) -> None:
        self.fence = fence
        self._is_left = False
        self._token: Token[tuple[Scope, ...]] | None = None

    def enter(self) -> None:
        """Start to fence the writes of this context."""
        # Inherited scopes, and those whose exit was interrupted, must not pile up.
        outer = [scope for scope in current_scopes() if not scope.fence.is_void]
        self._token = SCOPES.set((*outer, self))

    def leave(self) -> None:
        """Stop fencing this context, which need not be the one that has entered."""
        self._is_left = True
        SCOPES.set(tuple(scope for scope in current_scopes() if scope is not self))

    def is_over_here(self) -> bool:
        """Whether it was left, and this context entered it. If so, this resets `SCOPES`."""
        if not self._is_left or self._token is None:
            return False
        try:
            SCOPES.reset(self._token)  # the only way to tell a context from its copies
        except ValueError, RuntimeError:
            return False
        self._token = None
        return True


def current_scopes() -> tuple[Scope, ...]:
    """Return the scopes of this context, after dropping those that another one has left for it.

    Otherwise, a pool thread that has entered a block would stay fenced after a loss.
    """
    scopes = SCOPES.get()
    if scopes:
        scopes = tuple(scope for scope in scopes if not scope.is_over_here())
        SCOPES.set(scopes)
    return scopes


def context_with_fences() -> Context:
    """Return a context that has the current fences, and no other variable."""
    context = Context()
    context.run(SCOPES.set, current_scopes())
    return context


@contextmanager
def unfenced() -> Generator[None]:
    """Exempt the writes in this block, which the library makes for itself."""
    token = SCOPES.set(())
    try:
        yield
    finally:
        SCOPES.reset(token)


async def send_fenced[R](owner: FenceOwner, send: Callable[[Guard], Awaitable[R]]) -> R:
    """Send a write under the enclosing locks of one client. Raises `LockLostError` after a loss."""
    own = [scope.fence for scope in current_scopes() if scope.fence.owner is owner]
    while fences := [fence for fence in own if not fence.is_released]:
        for fence in fences:
            if fence.is_lost:
                raise fence.held.lost()
        try:
            return await send(Enclosing([(it.lock, it.held.fencing_token) for it in fences]))
        except CommandError as error:
            cause = next((fence for fence in fences if fence.has_caused(error)), None)
            if cause is None:
                raise
        await cause.settle_rejection()
    unguarded: Guard = False
    return await send(unguarded)


def fences_of(guard: Guard) -> Fences:
    """Return the locks that a write depends on. Raises `MisuseError` for an invalid `holding`."""
    if guard is None or guard is False:
        return []
    if isinstance(guard, Enclosing):
        return guard.fences
    held: Any = guard
    try:
        return [(stored_text("the name of a lock", held.lock), held.fencing_token)]
    except AttributeError:
        raise MisuseError(
            "`holding` must be the handle from `async with cluster.lock(name) as held`, or False, "
            f"not a {type(guard).__name__}"
        ) from None
