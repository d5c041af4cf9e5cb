"""Decides which requests of a connected client reach a log's service. No I/O."""

from collections.abc import Callable

from paxos._engine.access.connection_limit import ConnectedClient, ConnectionLimit
from paxos._engine.access.policy import AccessPolicy
from paxos._wire import rpc
from paxos._wire.reports import NodeInfo
from paxos.codec._decision import MalformedError
from paxos.errors import FaultError

_ALWAYS_CHECKED = (rpc.Poll, rpc.Identify)


class ClientGate:
    """Checks each request against the client's role, the connection limit and the cluster ID."""

    def __init__(
        self, policy: AccessPolicy | None, limit: ConnectionLimit, describe: Callable[[], NodeInfo]
    ) -> None:
        """`describe` returns this node's current description of itself."""
        self._policy = policy
        self._limit = limit
        self._describe = describe

    def admit(self, client: ConnectedClient, call: rpc.LogCall) -> bool:
        """Return whether to serve a request. If not, it has been answered.

        Raises:
            MalformedError: Refuse the connection with this reason.
            FaultError: Send the replies so far, and close the connection without a warning.
        """
        if client.grant is not None and self._policy is not None:
            reason = self._policy.why_denied(client.grant, call)
            if reason:
                client.deny(call, reason)
                return False
        if client.place is not None and not isinstance(call, _ALWAYS_CHECKED):  # the fast path
            return True
        if not self._limit.admit_call(client, call):
            return False
        if isinstance(call, rpc.Identify):
            info = self._describe()
            client.reply(rpc.Identified(call.number, info))
            self._check_cluster_id(call.cluster_id, info.cluster_id)
            return False
        return True

    def _check_cluster_id(self, expected_id: str, own_id: str) -> None:
        if not expected_id or expected_id == own_id:
            return
        if not own_id:  # normal in a new cluster
            raise FaultError("a client expects a cluster ID, but this node has not learned it yet")
        raise MalformedError(f"cluster ID mismatch: the ID of this node is {own_id}")
