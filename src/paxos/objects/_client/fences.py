"""The locks that fence a write by default. No I/O, so the simulator runs these rules.

A write depends on the blocks and handles of its context. If there is none, it depends on those that
a generator or a pool's job has left open. It carries their tokens, and the log checks them.
"""

import weakref
from collections.abc import Generator
from contextlib import contextmanager
from contextvars import Context, ContextVar, Token
from enum import Enum, auto
from types import FrameType
from typing import Any, ClassVar, Final, NamedTuple, TypeAlias

from paxos.errors import MisuseError
from paxos.objects._client.callers import Caller, callers_of
from paxos.objects._client.names import stored_text
from paxos.objects._leases.lease_requests import LockRequest
from paxos.objects._leases.lock_handle import HeldLock, Holding, LockLostError
from paxos.objects._machine.locks import not_held
from paxos.objects._machine.machine import Objects
from paxos.state_machine._errors import CommandError
from paxos.state_machine._fenced_calls import Fences

SCOPES: Final[ContextVar[tuple[Scope, ...]]] = ContextVar("paxos lock scopes", default=())
"""The blocks and handles of all clients, oldest first. Tasks inherit them, as may threads."""


class Enclosing(NamedTuple):
    """The locks that fence a write by default, in place of its `holding`."""

    fences: Fences


Guard: TypeAlias = Holding | Enclosing


class Stage(Enum):
    """How far the release of a lock has come."""

    HELD = auto()
    LEAVING = auto()
    ENDED = auto()


class Fence:
    """The lock of one block or handle, as the writes that depend on it see it."""

    def __init__(self, owner: Fencing, request: LockRequest, held: HeldLock) -> None:
        self.owner = owner
        self.request = request
        self.held = held
        self.handle: weakref.ref[Any] | None = None
        """What `acquire` has returned, or None for a block."""

        self.stage = Stage.HELD
        self._was_lost = False

    @property
    def is_lost(self) -> bool:
        """Whether this client knows that the lock is lost."""
        return self._was_lost or (self.stage is Stage.HELD and self.held.is_lost)

    @property
    def is_released(self) -> bool:
        """Whether the lock was intact until its release."""
        return self.stage is Stage.ENDED and not self._was_lost

    @property
    def is_discarded(self) -> bool:
        """Whether the handle was collected without a release."""
        return self.stage is Stage.HELD and self.handle is not None and self.handle() is None

    @property
    def is_void(self) -> bool:
        """Whether it affects no later write."""
        return self.is_released or self.is_discarded

    def begin_leaving(self, *, was_lost: bool) -> None:
        """Record that the release is about to be sent."""
        self._was_lost |= was_lost
        self.stage = Stage.LEAVING

    def end(self, *, was_lost: bool) -> None:
        """Record the outcome of the release, or that nobody waits for it any longer."""
        self._was_lost |= was_lost
        self.stage = Stage.ENDED

    @property
    def condition(self) -> tuple[str, int]:
        """The stored form of the lock's name, and the token."""
        return self.request.lock, self.held.fencing_token

    def has_caused(self, error: CommandError) -> bool:
        """Whether the log has rejected a write because of this fence."""
        return error.args == not_held(*self.condition).args

    def record_loss(self) -> None:
        """Record that the log no longer has the lock."""
        self._was_lost = True


class Scope:
    """Applies a fence to the current context, and to the copies that are made until `leave`."""

    def __init__(self, fence: Fence) -> None:
        self.fence = fence
        self._is_left = False
        self._token: Token[tuple[Scope, ...]] | None = None

    @property
    def is_left(self) -> bool:
        """Whether the block has exited, or the handle was released or collected."""
        fence = self.fence
        if fence.handle is None:
            return self._is_left  # a thread stays in its block after the lock is given back
        return fence.stage is Stage.ENDED or fence.is_discarded

    def enter(self, caller: FrameType | None) -> None:
        """Start to fence the writes of this context. `caller` is the frame that takes the lock."""
        self._token = SCOPES.set(self.fence.owner.enter(self, current_scopes(), caller))

    def leave(self) -> None:
        """Stop fencing this context, which need not be the one that has entered."""
        self._is_left = True
        self.fence.owner.forget(self)
        SCOPES.set(tuple(scope for scope in current_scopes() if scope is not self))

    def is_over_here(self) -> bool:
        """Whether it was left, and this context entered it. If so, this resets `SCOPES`."""
        if self._token is None or not self.is_left:
            return False
        try:
            SCOPES.reset(self._token)  # the only way to tell a context from its copies
        except ValueError, RuntimeError:
            return False
        self._token = None
        return True


class FencedWrite:
    """The fences of one write. They only get fewer, which limits how often it is sent."""

    def __init__(self, fences: list[Fence], *, is_outside: bool = False) -> None:
        self._fences = fences
        self._is_outside = is_outside

    def guard(self) -> Guard:
        """Return what to send the write with. Raises `LockLostError` after a loss."""
        for fence in self._fences:
            if fence.is_lost or fence.request.is_lost:  # a release may be answered after its block
                raise self._refusal(fence)
        # Only the answer to a release shows that the lock was still held.
        self._fences = [it for it in self._fences if it.stage is Stage.HELD or it.request.releases]
        if not self._fences:
            return False
        return Enclosing([fence.condition for fence in self._fences])

    def is_fenced_off(self, error: CommandError) -> bool:
        """Record a rejection. If a fence has caused it, await `releases`, and try again."""
        for fence in self._fences:
            if fence.has_caused(error):
                self._record_rejection(fence)
                return True
        return False

    def _record_rejection(self, fence: Fence) -> None:
        if fence.stage is Stage.HELD:  # otherwise, its own release may have overtaken the write
            fence.record_loss()

    def releases(self) -> list[LockRequest]:
        """Return the locks whose releases have yet to show whether they were lost."""
        requests = (fence.request for fence in self._fences if not fence.is_lost)
        return [request for request in requests if request.releases]

    def _refusal(self, fence: Fence) -> LockLostError:
        error = fence.held.lost()
        if self._is_outside:
            error.add_note(
                "A generator or a pool's job has left it open, which fences this client's writes "
                "from outside any block. If this write does not need the lock, pass "
                "`holding=False`."
            )
        elif fence.handle is not None and fence.stage is not Stage.ENDED:
            error.add_note("It came from `acquire`: release it before you write again.")
        return error


class Fencing:
    """Decides which locks of one client fence a write. Any thread may use it."""

    write_class: ClassVar[type[FencedWrite]] = FencedWrite

    def __init__(self) -> None:
        self.is_closed = False
        self.with_callers: dict[Scope, list[Caller]] = {}
        """The scopes that were entered with a generator or a pool's job on the stack."""

    def enter(
        self, new: Scope, outer: tuple[Scope, ...], caller: FrameType | None
    ) -> tuple[Scope, ...]:
        """Return the scopes of a context that has just taken a lock."""
        kept: list[Scope] = []
        for scope in outer:
            if self._replaces(new.fence, scope):
                self.forget(scope)
            # Inherited scopes, and those whose exit was interrupted, must not pile up.
            elif not (scope.fence.is_void or scope.fence.owner.is_closed):
                kept.append(scope)
        if callers := callers_of(caller):
            self._forget_ended()
            self.with_callers[new] = callers
        return *kept, new

    def _replaces(self, new: Fence, scope: Scope) -> bool:
        """Whether code that takes a lock again no longer depends on an earlier grant."""
        old = scope.fence
        is_same_lock = old.owner is self and old.request.lock == new.request.lock
        return is_same_lock and (scope.is_left or old.handle is not None)

    def forget(self, scope: Scope) -> None:
        """Stop fencing the writes of other contexts with a scope."""
        self.with_callers.pop(scope, None)

    def _forget_ended(self) -> None:
        for scope, callers in self.with_callers.copy().items():
            have_finished = all(caller.has_finished for caller in callers)
            if have_finished or scope.is_left or scope.fence.is_released:
                self.forget(scope)

    def begin_write(self) -> FencedWrite:
        """Return the fences of a write that the current context starts now."""
        held_open = self._held_open()  # first, because that may free a handle
        scopes = current_scopes()
        own = [scope.fence for scope in scopes if scope.fence.owner is self]
        own = [fence for fence in own if not fence.is_void]
        if own or _EXEMPT in scopes:
            return self.write_class(own)
        return self.write_class(held_open, is_outside=True)

    def _held_open(self) -> list[Fence]:
        """Return the locks that were left open, except those that are being released intact."""
        left_open = [
            scope
            for scope, callers in self.with_callers.copy().items()
            if any(caller.has_moved_on for caller in callers)
        ]
        self._forget_ended()
        fences = (scope.fence for scope in left_open if scope in self.with_callers)
        return [fence for fence in fences if fence.stage is Stage.HELD or fence.is_lost]


_EXEMPT: Final = Scope(Fence(Fencing(), LockRequest("", Objects.token_of.call, 0), HeldLock("", 0)))
"""A block of no client. Code in it is not outside any block, so no open lock fences it."""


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
    """Exempt the writes in this block, such as those that the library makes for itself."""
    token = SCOPES.set((_EXEMPT,))
    try:
        yield
    finally:
        SCOPES.reset(token)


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
