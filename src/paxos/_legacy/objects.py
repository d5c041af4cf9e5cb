"""Methods that the clients of shared objects had in 0.4.0, as mixins of the live classes."""

from collections.abc import Callable
from typing import Any, TypeAlias

from msgspec.msgpack import decode

from paxos.objects._leases.ephemeral_keys import Ephemeral, EphemeralKeys, KeyWrite
from paxos.objects._leases.lease_requests import ClaimState, LockRequest
from paxos.state_machine.application import Call

Put: TypeAlias = Callable[[int, list[int]], Call[bool | None]]
"""Returns the command that sets a key, given the lease and the earlier leases."""


class CustomWrite(KeyWrite):
    """A write whose command comes from its caller, as in `LeaseClient.keep`."""

    def __init__(self, name: str, key: bytes, put: Put) -> None:
        """With earlier leases, `put` must return a `put_under`, which gives the type and value."""
        _, _, kind, _, value, *_ = decode(put(1, [1]).payload)
        super().__init__(name, kind, key, value)
        self._put = put

    def command(self, lease: int) -> Call[bool | None]:
        """Return the caller's command for the first write."""
        return self._put(lease, [])


class OldLeaseClientMethods:
    """For `LeaseClient`. The library itself uses `acknowledge` and `keys`."""

    keys: EphemeralKeys
    _requests: dict[int, LockRequest]

    def finished(self, request: LockRequest) -> None:
        """Forget a request whose item the caller has acknowledged."""
        request.state = ClaimState.ACKNOWLEDGED
        self._requests.pop(request.number, None)

    def keep(self, name: str, key: bytes, put: Put) -> Ephemeral:
        """Set an ephemeral key, and set it again under every new lease."""
        return self.keys.write(CustomWrite(name, key, put))

    def forget(self, name: str, key: bytes | None = None) -> list[Ephemeral]:
        """Stop maintaining one key, or all keys of an object. Return them without removing them."""
        return [self.keys.forget(ephemeral) for ephemeral in self.keys.find(name, key)]

    def remember(self, ephemeral: Ephemeral) -> None:
        """Resume maintaining a key after `forget`, unless it has been set again since."""
        self.keys.remember(ephemeral)

    def drop(self, ephemeral: Ephemeral) -> None:
        """Stop maintaining a key that `keep` has returned, and withdraw its unsent writes."""
        for write in list(ephemeral.writes):
            if isinstance(write, CustomWrite):
                self.keys.withdraw(write)
        self.keys.forget(ephemeral)


class OldLocksMethods:
    """For `Locks`. The library itself uses `write_key` and overwrites."""

    async def keep(self: Any, name: str, key: bytes, put: Put) -> bool:
        """Like `write_key`, for a caller that builds the command itself."""
        is_set: bool = await self.write_key(CustomWrite(name, key, put))
        return is_set

    async def forget(self: Any, name: str, key: bytes | None = None) -> list[Ephemeral]:
        """Stop maintaining one ephemeral key, or all keys of an object, once their writes end.

        Return them for `remember`. The keys stay in the cluster until the lease ends.
        """
        self._cluster.client.check_loop()
        overwrite = self.lease.begin_overwrite([(name, key)])
        if overwrite is None:
            return []
        try:
            await self.lease.wait_for_turn(overwrite, self._cluster.timeout)
            forgotten: list[Ephemeral] = self._lease_client.forget(name, key)
            return forgotten
        finally:
            self.lease.end_overwrite(overwrite, has_changed=False, may_have_removed=False)

    def remember(self: Any, forgotten: list[Ephemeral]) -> None:
        """Resume maintaining the keys that `forget` has returned."""
        for ephemeral in forgotten:
            self._lease_client.remember(ephemeral)
        self.lease.step_soon()
