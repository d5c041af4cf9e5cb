"""The I/O of a transaction: its reads, its commit, and its retries. Both APIs share this."""

import asyncio
from _thread import RLock
from collections.abc import Sequence
from typing import Final, NoReturn, cast

from paxos.errors import MisuseError
from paxos.objects._client.client import ObjectClient
from paxos.objects._client.deadlines import NO_WAIT, OneTry, deadline_after
from paxos.objects._leases.ephemeral_keys import KeyInObject
from paxos.objects._leases.lock_handle import Holding
from paxos.objects._transactions.buffer import UNSUPPORTED, TransactionBuffer
from paxos.objects._values.unknown_fields import UnknownFields
from paxos.runtime._client.client_driver import answer_timeout, has_switched_formats
from paxos.runtime._client.inquiries import ONE_TRY_TIMEOUT
from paxos.runtime._errors import UnknownOutcomeError
from paxos.state_machine._classes.application import Call
from paxos.state_machine._errors import CommandError
from paxos.state_machine._types.serializers import Timeout, check_seconds

FIRST_BACKOFF: Final = 0.005
MAX_BACKOFF: Final = 0.2
"""The first and the highest cap on the retry delay, in seconds. Each conflict doubles the cap."""

GRACE: Final = 1.0
"""The minimum timeout of a call in seconds, because an interrupted commit is ambiguous."""


class Attempt:
    """One run of a transaction's function. Its objects call this instead of the cluster."""

    def __init__(
        self,
        cluster: ObjectClient,
        holding: Holding,
        deadline: float,
        backoff: float,
        original: ObjectClient | None = None,
    ) -> None:
        """Start one run of a transaction's function.

        `cluster` is a private copy of the client `original`, so that its timeout can be changed.
        `backoff` is the longest wait after a conflict, in seconds.
        """
        self._cluster = cluster
        self._original = cluster if original is None else original
        self._holding: Holding = holding
        self._deadline = deadline
        self._backoff = backoff
        self._draft = TransactionBuffer()
        self.unknown_fields = UnknownFields()
        self._past_reads = cluster._past_reads  # pyright: ignore[reportPrivateUsage] - same package
        self._settings = cluster._settings  # pyright: ignore[reportPrivateUsage] - same package
        self._written: dict[KeyInObject, bool] = {}
        """The changed keys, and whether all writes of each keep it ephemeral."""

        self._has_read = False
        self._has_ended = False
        self._lock = RLock()  # gevent does not patch this kind
        """Protects the draft, because blocking callers use `run_at_once` in their own threads."""

    @classmethod
    async def first(
        cls, cluster: ObjectClient, function: object, timeout: Timeout, holding: Holding
    ) -> Attempt:
        """Check the arguments of `transact`, and start its timeout."""
        if not callable(function):
            raise MisuseError(f"`transact` takes a function, not {function!r:.100}")
        client = await cluster.with_timeout(check_seconds(timeout, is_strict=True))
        deadline = deadline_after(client.timeout or NO_WAIT)
        return cls(client, holding, deadline, FIRST_BACKOFF, original=cluster)

    async def end(self, error: Exception | None = None) -> bool:
        """Commit, or only validate if the function raised. On a conflict, wait and return False.

        Raises:
            TimeoutError: There was a conflict, and no time is left.
            MisuseError: The writes would lose fields that this code does not know, or belong to
                the parent of this forked process.
        """
        if error is None:
            try:
                self.unknown_fields.check()
            except MisuseError as refusal:
                # Treat it like an error of the function: raise it only if the reads were valid.
                if await self.end(refusal):
                    raise
                return False
        cluster = await self._timed()
        draft = self._draft
        with self._lock:
            self._has_ended = True
        if error is None and draft.writes and self._is_inherited:
            raise MisuseError(
                "this process was forked inside the function of a transaction, whose writes only "
                "the parent may commit: fork before or after `transact`"
            )
        if error is None and (draft.writes or self._holding):
            kept = {place for place, is_kept in self._written.items() if is_kept}
            commit = draft.commit(has_bulk_writes=has_switched_formats(cluster.client))
            is_valid = await cluster.overwrite(
                commit, self._holding, self._written, removes=True, kept=kept
            )
        else:
            skips_validation = isinstance(error, UnknownOutcomeError) or not self._has_read
            is_valid = skips_validation or await cluster.read(draft.validation())
        if is_valid:
            return True
        time_left = self._deadline - asyncio.get_running_loop().time()
        if time_left <= 0:
            raise TimeoutError("the transaction timed out after conflicts: nothing was written")
        await asyncio.sleep(min(time_left, cluster.client.rng.random() * self._backoff))
        return False

    def next(self) -> Attempt:
        """Return the next attempt, after a conflict."""
        backoff = min(2 * self._backoff, MAX_BACKOFF)
        return Attempt(self._cluster, self._holding, self._deadline, backoff, self._original)

    @property
    def _is_inherited(self) -> bool:
        """Whether this is a forked child, which has reconnected since the transaction began."""
        return self._original.client is not self._cluster.client

    async def _timed(self) -> ObjectClient:
        """Return the cluster, with the remaining time as its timeout."""
        time_left = self._deadline - asyncio.get_running_loop().time()
        timeout = max(answer_timeout(self._original.client, GRACE), time_left)
        if isinstance(self._deadline, OneTry):
            timeout = ONE_TRY_TIMEOUT
        if self._is_inherited:
            return await self._original.with_timeout(timeout)
        self._cluster.timeout = timeout
        return self._cluster

    # The methods of `ObjectClient` that objects use.

    async def change[R](self, call: Call[R], holding: Holding = None, **_: object) -> R:
        """Run a call in the draft.

        Only the first read needs a quorum. It brings the connected node up to date for the others,
        and the commit validates them all. It cannot validate a failed read, so such a read is
        repeated with a quorum.
        """
        if holding is not None:
            raise MisuseError("pass `holding` to `transact`, not to a write of the transaction")
        while not self._has_ended and (missing := self._draft.next_read(call)):
            await self._load(missing)
        return self.run_at_once(call)

    read = change

    def run_at_once[R](self, call: Call[R], overwritten: KeyInObject | None = None) -> R:
        """Run a call that needs no read from the cluster. Any thread may call this."""
        with self._lock:
            if self._has_ended:
                raise MisuseError(
                    "this transaction has ended: use its objects only in its function"
                )
            result = self._draft.run(call)
            if overwritten is not None:
                self._written[overwritten] = False
            return result

    async def _load(self, get_many: Call[list[bytes | None]]) -> None:
        try:
            cluster = await self._timed()
            values = await cluster.read(get_many, stale=self._has_read)
        except CommandError:  # the client may have moved to a lagging node
            cluster = await self._timed()
            values = await cluster.read(get_many)
        with self._lock:
            self._draft.load_page(get_many, values)
        self._has_read = True

    async def read_for_library[R](self, call: Call[R]) -> R:
        """Like `read`, but it does not count toward the transaction's limit."""
        with self._lock:
            self._draft.exempt(call)
        return await self.read(call)

    async def read_outside[R](self, call: Call[R]) -> R:
        """Run a query on the cluster. The commit does not validate its result."""
        cluster = await self._timed()
        return await cluster.read(call)

    async def overwrite[R](
        self,
        call: Call[R],
        holding: Holding,
        places: Sequence[KeyInObject],
        *,
        kept: Sequence[KeyInObject] = (),
        **_: object,
    ) -> R:
        """Run a write in the draft. After the commit, only the `kept` keys stay ephemeral."""
        result = await self.change(call, holding)
        # A write that keeps a key may have failed only because that key has to be restored first.
        if kept or cast("object", result) is not False:
            for place in places:
                self._written[place] = place in kept and self._written.get(place, True)
        return result

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("_"):
            raise AttributeError(name)
        raise MisuseError(UNSUPPORTED)


def unknown_fields_of(cluster: object) -> UnknownFields | None:
    """Return the unknown fields that a transaction has read, or None outside of one."""
    return cluster.unknown_fields if isinstance(cluster, Attempt) else None
