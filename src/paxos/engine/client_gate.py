"""Decides which requests of a connected client reach a log's service. No I/O."""

from collections.abc import Callable

from msgspec import msgpack

from paxos.codec.compatibility import IDENTIFY_PREFIX
from paxos.codec.decision import MalformedError
from paxos.engine import rpc
from paxos.engine.access import AccessPolicy
from paxos.engine.connection_limit import ConnectedClient, ConnectionLimit
from paxos.engine.identity import NodeInfo
from paxos.errors import FaultError
from paxos.state_machine.sessions import Outcome, Verdict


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
        # The fast path. An `Ask` may be a long poll, which the limit must record.
        if client.place is not None and not isinstance(call, rpc.Ask):
            return True
        if not self._limit.admit_call(client, call):
            return False
        if isinstance(call, rpc.Ask) and call.query.startswith(IDENTIFY_PREFIX):
            info = self._describe()
            client.reply(local_answer(call, info))
            self._check_cluster_id(call.query.removeprefix(IDENTIFY_PREFIX), info.cluster_id)
            return False
        return True

    def _check_cluster_id(self, expected_id: bytes, own_id: str) -> None:
        if not expected_id or expected_id == own_id.encode():
            return
        if not own_id:  # normal in a new cluster
            raise FaultError("a client expects a cluster ID, but this node has not learned it yet")
        raise MalformedError(f"cluster ID mismatch: the ID of this node is {own_id}")


def local_answer(call: rpc.Ask, result: object) -> rpc.Answered:
    """Return the reply to a built-in query, which does not involve the state machine."""
    outcome = Outcome(None, 0, Verdict.ANSWERED, msgpack.encode(result))
    return rpc.Answered(call.number, outcome)
