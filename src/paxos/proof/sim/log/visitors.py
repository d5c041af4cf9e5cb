"""The connections that a node must refuse or limit, during the faults of some runs.

Misconfigured peers present a running node's handshake with one mistake. Short-lived clients come
with tokens, through relays, from an earlier cluster, or with a memory of the log, which may be of a
longer one. In half of these runs, the nodes also have too little room for them. `ConnectionChecker`
checks what the clients get.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from paxos._engine.access.authentication import Credentials
from paxos._engine.calls.long_poll import when_changed
from paxos._engine.client.operations import PendingOperation, Priority, Problem
from paxos._wire import rpc
from paxos._wire.grants import Grant, Role
from paxos._wire.handshakes import LogHandshake, LogPeerHandshake, LogRelayHandshake
from paxos.codec._decision import MalformedError
from paxos.log.messages import Learn
from paxos.messages import Envelope
from paxos.proof.sim.log.calls import Calls, ClientTransport
from paxos.proof.sim.log.connection_checker import ClientTraits
from paxos.proof.sim.log.gates import REVOKED_TOKEN, Gates, enforces_roles
from paxos.proof.sim.log.key_value import KeyValueAsk, encode_ask
from paxos.proof.sim.log.nodes import MANY_CLIENTS, certificate_of
from paxos.proof.sim.log.plan import LogPlan
from paxos.proof.sim.plan import draw_time, rng_for
from paxos.proof.sim.run import Run
from paxos.proof.sim.server import Server
from paxos.state_machine._calls.sessions import ClientRequest, encode_request

SHARE_WITH_VISITORS = 0.6
"""The fraction of the short runs with faults that have visitors."""

PEERS = 3
CLIENTS = 12
"""How many visitors of each kind a run has."""

MAX_STAY = 0.4
"""The seconds after which a client leaves, whether or not it was served."""

FORMER_CLUSTER_ID = "former"

LOST_SLOTS = 1 << 30
"""How far a rollback has gone back: more than any run can make up."""

READER = Grant("reader-00000000", Role.READER)
WRITER = Grant("writer-00000000", Role.WRITER)
ADMIN = Grant("admin-00000000", Role.ADMIN)
REVOKED = Grant(REVOKED_TOKEN, Role.ADMIN)


class Visitors:
    """The visitors of one run."""

    def __init__(self, run: Run, plan: LogPlan, calls: Calls) -> None:
        self._run = run
        self._plan = plan
        self._calls = calls
        self._rng = rng_for(plan.seed, "visitors")

    def begin(self) -> None:
        """Schedule the visits, if this run has any."""
        rng = self._rng
        time = self._run.time
        time.put(self._plan.lasts, self._check_saves)
        if not (self._plan.is_short and self._plan.faults) or rng.random() >= SHARE_WITH_VISITORS:
            return
        if rng.random() < 0.5:
            self._set_max_clients(rng.randint(1, 3))
            time.put(self._plan.lasts, self._set_max_clients, MANY_CLIENTS)
        for _ in range(PEERS):
            time.put(draw_time(rng, self._plan.lasts), self._visit_as_peer)
        for number in range(CLIENTS):
            time.put(draw_time(rng, self._plan.lasts), self._visit_as_client, number)

    def _set_max_clients(self, count: int) -> None:
        self._calls.nodes.max_clients = count

    # Peers.

    def _visit_as_peer(self) -> None:
        running = self._running()
        if len(running) < 2:
            return
        sender, recipient = self._rng.sample(running, 2)
        gates = self._calls.nodes.gates_of(recipient)
        sender_gates = self._calls.nodes.gates_of(sender)
        peer = sender_gates.peers.handshake_to(recipient.node_id, sender.node_id)
        verdicts = self._run.verdicts
        accepts = f"{recipient.node_id} accepts"
        verdicts.reach("peers-are-checked")

        for what, handshake in self._wrong_handshakes(gates, peer):
            if _accepts(gates, handshake, certificate_of(handshake.node_id)):
                verdicts.report("peers-are-checked", f"{accepts} a peer with {what}")
        for what, attempt, credentials in self._wrong_credentials(peer):
            if _accepts(gates, attempt, credentials):
                verdicts.report("access-is-enforced", f"{accepts} {what}")
        if _accepts_other_sender(gates, peer):
            verdicts.report("peers-are-checked", f"{accepts} a message in another node's name")

    def _check_saves(self) -> None:
        """Check that each node has saved its peers' positions within the interval, in any run."""
        for server in self._running():
            gates = self._calls.nodes.gates_of(server)
            if gates.reported_at > gates.saved_at + self._plan.cluster.notes:
                sentence = f"{server.node_id} accepts disk positions without saving them"
                self._run.verdicts.report("peers-are-checked", sentence)

    def _running(self) -> list[Server]:
        return [server for server in self._run.stage.servers.values() if server.is_up]

    def _wrong_handshakes(
        self, gates: Gates, peer: LogPeerHandshake
    ) -> Iterator[tuple[str, LogPeerHandshake]]:
        log = gates.service.node.log
        yield "another cluster name", replace(peer, cluster="staging")
        yield "another recipient", replace(peer, recipient=peer.node_id)
        yield "its own node ID", gates.peers.handshake_to(log.node_id, peer.address)
        for name in peer.common.__struct_fields__:
            other_value = "Other" if name == "machine" else getattr(peer.common, name) + 1
            settings = replace(peer.common, **{name: other_value})
            yield f"another setting of {name}", replace(peer, common=settings)
        if log.configurations.at(log.chosen_below).incarnation_of(peer.node_id):
            yield "another disk than its log records", replace(peer, incarnation="new")

    def _wrong_credentials(
        self, peer: LogPeerHandshake
    ) -> Iterator[tuple[str, LogHandshake, Credentials]]:
        yield "a peer with a client's certificate", peer, certificate_of("client")
        yield "a token as a peer", peer, Credentials(ADMIN)
        yield "a token as a relay", LogRelayHandshake(peer.cluster, ADMIN), Credentials(READER)
        if enforces_roles(self._plan.cluster, peer.recipient):
            yield "TLS without a certificate", peer, Credentials(is_anonymous=True)

    # Clients.

    def _visit_as_client(self, number: int) -> None:
        rng = self._rng
        traits = ClientTraits(
            grant=rng.choice((None, None, READER, READER, WRITER, ADMIN, REVOKED)),
            needs_relay=rng.random() < 0.4,
            former_cluster_id=FORMER_CLUSTER_ID if rng.random() < 0.2 else "",
        )
        if number % 2 and not traits.former_cluster_id:
            traits = self._with_memory(traits, is_after_rollback=number % 3 == 0)
        line = ClientTransport(self._calls, rng, traits=traits)
        operation = self._draw_operation(number)
        line.begin(operation)
        self._run.time.put_in(rng.uniform(0.0, MAX_STAY), self._leave, line, operation, traits)

    def _with_memory(self, traits: ClientTraits, *, is_after_rollback: bool) -> ClientTraits:
        """Let a client have seen all that any running node has applied."""
        replicas = (self._calls.nodes.gates_of(it).service.replica for it in self._running())
        seen_below = max((replica.applied_below for replica in replicas), default=0)
        if is_after_rollback:
            seen_below += LOST_SLOTS
        return traits._replace(seen_below=seen_below, is_after_rollback=is_after_rollback)

    def _draw_operation(self, number: int) -> PendingOperation:
        """Return a long poll, a write or an admin's request. None affects the other clients."""
        kind = self._rng.choice(("poll", "poll", "write", "write", "admin"))
        if kind == "poll":
            poll = when_changed(encode_ask(KeyValueAsk("get", "absent")), known=b"null")
            return PendingOperation(poll, changes=False)
        if kind == "admin":
            return PendingOperation(rpc.AskForTransfer(0, "nobody"), changes=False)
        command = encode_ask(KeyValueAsk("put", "visitor", str(number)))
        request = encode_request(ClientRequest(None, number, 0, command))
        priority = self._rng.choice((Priority.NORMAL, Priority.URGENT))
        return PendingOperation(rpc.Submit(0, request), priority=priority)

    def _leave(
        self, line: ClientTransport, operation: PendingOperation, traits: ClientTraits
    ) -> None:
        line.close()
        has_right_cluster = not (traits.former_cluster_id or traits.is_after_rollback)
        if has_right_cluster and operation.problem is Problem.OTHER_CLUSTER:
            sentence = f"a client leaves its own cluster: {operation.reason}"
            self._run.verdicts.report("clusters-stay-apart", sentence)
        if line.pin.node.cluster_id in ("", line.pin.cluster_id):
            return
        self._run.verdicts.reach("clusters-stay-apart")
        if line.knows_of_replacement and not operation.has_ended:
            sentence = "a client knows that its cluster was replaced, but keeps trying"
            self._run.verdicts.report("clusters-stay-apart", sentence)


def _accepts(gates: Gates, handshake: LogHandshake, credentials: Credentials) -> bool:
    """Whether a node would accept this connection. The attempt does not change the node."""
    try:
        gates.authenticate(handshake, credentials)
        if isinstance(handshake, LogPeerHandshake):
            gates.peers.check(handshake)
    except MalformedError:
        return False
    return True


def _accepts_other_sender(gates: Gates, peer: LogPeerHandshake) -> bool:
    """Whether a node lets this peer send a message in the node's own name."""
    own = gates.service.node.log.identity
    try:
        gates.peers.inputs(peer, [Envelope(own, own.node_id, Learn(0))])
    except MalformedError:
        return False
    return True
