"""The invariants that the simulator checks, and their results in a run.

Checkers refer to an invariant by its ID. `always` is the property. `sometimes` is a situation that
exercises it: `paxos sim` counts the runs that reach it. PMS is Leslie Lamport, *Paxos Made Simple*.
"""

from collections.abc import Callable

from paxos._own_files import text_of_error
from paxos.proof.scenario import invariants
from paxos.proof.scenario.invariants import DURABLE_FIRST, IN_ORDER, WITHIN_THE_WINDOW, Invariant
from paxos.proof.scenario.trace import Broke

_OF_EVERY_CLUSTER = (
    Invariant(
        "leader-can-commit",
        always=(
            "A node leads only while it could get a value chosen: no persist has been pending for "
            "an election timeout, and a phase-2 quorum has replied within the last one."
        ),
        source="paxos.heartbeat: a heartbeat means that its sender can get things chosen",
        sometimes="A leader steps down on its own.",
    ),
    Invariant(
        "nothing-lost",
        always=(
            "After a crash, a disk holds the acknowledged state, and possibly part of the next one."
        ),
        source="PMS 2.5: an acceptor records its response in stable storage before sending it",
        sometimes="A node restarts after an interrupted persist.",
    ),
    Invariant(
        "decay-is-found",
        always="A store is reported as damaged if and only if its disk was corrupted.",
        source=(
            "paxos.durable.store: `check` distinguishes fresh, sound, corrupt, lost and foreign "
            "stores"
        ),
        sometimes="A node stays down because its store is corrupt.",
    ),
    Invariant(
        "progress",
        always=(
            "Once a quorum for each phase is healthy, every healthy node learns what is chosen "
            "within a time limit. In a log, a new write is also chosen."
        ),
        source=(
            "PMS 2.4: progress is guaranteed once a distinguished proposer can talk to a majority"
        ),
        sometimes="A decision is learned after the cluster was healed.",
    ),
    Invariant(
        "talk-ends",
        always=(
            "Messages do not cause more messages forever: a run has a bounded number of effects."
        ),
        source="paxos.machine: a reply that is already queued is not queued again",
        sometimes="A run has more than a thousand effects.",
    ),
    Invariant(
        "no-surprise",
        always=(
            "Nodes raise only the library's own exceptions, and a node stops only if its disk "
            "fails."
        ),
        source="paxos.errors: no input from network or disk may cause an unexpected exception",
        sometimes="One of the library's errors stops a node.",
    ),
)

OF_ONE_DECISION = (
    *invariants.INVARIANTS,
    *_OF_EVERY_CLUSTER,
    invariants.NO_CONFLICT,
    Invariant(
        "tick-moves-on",
        always="A tick handles all expired timers, so the next deadline is in the future.",
        source="paxos.machine: `deadline` is the time of the next tick",
        sometimes="A tick was due.",
    ),
    Invariant(
        "leader-exists",
        always=(
            "If nothing is decided and a quorum for each phase is healthy, then a leader is "
            "elected within a time limit, and a phase-2 quorum of healthy nodes follows it."
        ),
        source="PMS 2.4: a distinguished proposer must be selected",
        sometimes="There is a leader although no value was proposed.",
    ),
    Invariant(
        "silence",
        always="Once all nodes know the decision, no message is sent and no timer is set.",
        source="paxos.heartbeat: a node that knows the decision sets no timers",
        sometimes="The cluster goes quiet.",
    ),
)

OF_SHARED_OBJECTS = (
    Invariant(
        "locks-exclude",
        always=(
            "The number of clients that believe they hold a lock never exceeds its limit, unless "
            "a node's clock is faster than theirs."
        ),
        source=(
            "paxos.objects._leases.lease_client: a lock is exclusive for as long as its holder "
            "believes it is held"
        ),
        sometimes="A lock passes to another client.",
    ),
    Invariant(
        "tokens-rise",
        always=(
            "Fencing tokens are unique, and no holder's token is lower than an earlier holder's."
        ),
        source="paxos.objects._leases.locks: other services should reject lower fencing tokens",
        sometimes="A resource rejects a late write because its fencing token is stale.",
    ),
    Invariant(
        "old-tokens-fail",
        always="No write that is guarded by a lock succeeds once that lock is lost.",
        source="paxos.objects._machine.machine: guarded",
        sometimes="A write fails because its client has lost the lock.",
    ),
    Invariant(
        "fences-spare-others",
        always="A write is fenced off only if a lock on which it depends is lost.",
        source="paxos.objects._client.fences: the locks that fence a write by default",
        sometimes="A write succeeds while its client has lost an unrelated lock.",
    ),
    Invariant(
        "items-are-kept",
        always=(
            "Each item is finished once or dead-lettered, and is never ready early or retried too "
            "often."
        ),
        source="paxos.objects._machine.machine: take",
        sometimes="An item is dead-lettered.",
    ),
    Invariant(
        "locks-come-free",
        always=(
            "An uncontended lock can be acquired within a time limit, even if its last holder has "
            "died."
        ),
        source="paxos.objects._node.ticking: a client that dies loses its locks",
        sometimes="A lock is acquired after the last fault.",
    ),
    Invariant(
        "goodput-under-overload",
        always=(
            "If clients offer more than the links or disks can carry, at least 80% of that "
            "capacity is acknowledged in time, and the small writes of a quiet client succeed."
        ),
        source="paxos._engine.calls.admission: the leader admits only what it can commit in time",
        sometimes="A healthy cluster is offered two or ten times its capacity.",
    ),
    Invariant(
        "locks-are-kept",
        always="A client loses no lock while the cluster answers, even behind its own writes.",
        source="paxos._engine.client.caller: renewals overtake other calls",
        sometimes="Clients hold locks throughout an overload.",
    ),
    Invariant(
        "ephemeral-keys",
        always=(
            "An ephemeral key exists as long as its lease. A live client sets it again if it "
            "expires, but never undoes a newer write."
        ),
        source="paxos.objects._leases.lease_client: ephemeral keys end with the lease",
        sometimes="An ephemeral key is removed.",
    ),
    Invariant(
        "not-applied-is-final",
        always="An ephemeral write that was reported as not applied is never applied.",
        source="paxos.objects._leases.ephemeral_keys: a caller learns its own write's outcome",
        sometimes="An ephemeral write is reported as not applied.",
    ),
    Invariant(
        "claims-end-with-blocks",
        always=(
            "No claim outlives its block once the faults have ended, even if its client is idle "
            "and has a long session."
        ),
        source="paxos.objects._leases.lease_client: a release is repeated until the log answers",
        sometimes="An idle client has left all its blocks.",
    ),
    Invariant(
        "keys-expire",
        always=(
            "A key never expires before its TTL has passed on the fastest node clock, and it does "
            "expire once the faults have ended. Downtime counts, but wrong wall clocks do not."
        ),
        source="paxos.objects._machine.timers: a timer never fires early",
        sometimes="A key expires.",
    ),
    Invariant(
        "timers-fire-once",
        always=(
            "A timer that is not canceled or replaced fires exactly once, and not before its delay "
            "has passed on the fastest monotonic clock."
        ),
        source="paxos.state_machine.Timers",
        sometimes="A timer fires.",
    ),
    Invariant(
        "jobs-match-commands",
        always="The queue of an outbox gets each job of a kept command once, and no other.",
        source="paxos.state_machine.Outbox",
        sometimes="A command puts a job, and is undone.",
    ),
    Invariant(
        "time-never-decreases",
        always="The time that commands read never decreases, however the wall clocks jump.",
        source="paxos.state_machine.Timers",
        sometimes="Two commands read different times.",
    ),
    Invariant(
        "limits-hold",
        always=(
            "Increments of an expiring key admit exactly their limit, never change its TTL, and "
            "are visible to later reads of several keys."
        ),
        source="paxos.objects._machine.keys: increment",
        sometimes="An increment is refused because of its limit.",
    ),
    Invariant(
        "watches-follow",
        always=(
            "A watcher sees the true states of its object, in order, and catches up after the "
            "last fault."
        ),
        source="paxos.objects._waiting.reader: watch",
        sometimes="A watcher has missed changes, and reads the object again.",
    ),
    Invariant(
        "transfers-keep-their-sum",
        always=(
            "Transfers between accounts preserve the total balance, and every read-only "
            "transaction sees that total."
        ),
        source="paxos.objects._transactions.buffer: transactions are serializable",
        sometimes="A transaction has a conflict.",
    ),
)

_OF_RECORDS = (
    Invariant(
        "results-stay-true",
        always=(
            "A command that runs once takes effect on the state that it saw, with the result that "
            "its client got, and no restart or edit changes that. A failed one has no effect."
        ),
        source="paxos.state_machine._once",
        sometimes="A command takes effect under an older release than the one before it.",
    ),
    Invariant(
        "queries-see-chosen",
        always="No query sees a change that is not chosen.",
        source="paxos._engine.calls.class_queries",
        sometimes="A query of a class that runs once is answered.",
    ),
    Invariant(
        "records-are-whole",
        always="No two records have the same ID, so the parts of one never complete another.",
        source="paxos.state_machine._once",
        sometimes="A node loads a snapshot from between the parts of a record.",
    ),
    Invariant(
        "seals-are-earned",
        always="A seal is proposed only after a quorum has saved its converted state.",
        source="paxos._engine.boundary",
        sometimes="A classic class crosses the boundary.",
    ),
)

_OF_CONNECTIONS = (
    Invariant(
        "peers-are-checked",
        always=(
            "A node refuses a peer with the wrong names, disk or settings, and saves the disk "
            "positions of the others."
        ),
        source="paxos._engine.peers.gate",
        sometimes="A misconfigured peer connects.",
    ),
    Invariant(
        "access-is-enforced",
        always=(
            "No connection does more than its credentials allow, and no token is accepted while a "
            "connected member enforces no roles."
        ),
        source="paxos._engine.access.policy",
        sometimes="A request is denied.",
    ),
    Invariant(
        "clusters-stay-apart",
        always=(
            "A client of an earlier cluster, or of a longer log, is never served, and fails once "
            "it finds out. No other client fails in that way."
        ),
        source="paxos._engine.cluster.identity",
        sometimes="A client finds another cluster ID.",
    ),
    Invariant(
        "full-nodes-are-fair",
        always=(
            "A node keeps room for its peers. Clients that only wait neither keep out work nor "
            "displace an active client."
        ),
        source="paxos._engine.access.connection_limit",
        sometimes="A full node disconnects a client to serve another.",
    ),
)

OF_A_LOG = (
    *_OF_EVERY_CLUSTER,
    DURABLE_FIRST,
    WITHIN_THE_WINDOW,
    IN_ORDER,
    Invariant(
        "one-value-a-slot",
        always="At most one entry is chosen in a slot, and nodes learn only that one.",
        source="PMS 2.1: only a single value is chosen",
        sometimes="An entry is chosen a second time, under a later ballot.",
    ),
    Invariant(
        "one-value-an-id",
        always=(
            "Each ballot proposes at most one entry per slot, and that entry satisfies condition "
            "P2c of PMS."
        ),
        source="PMS 2.2, P2c",
        sometimes="A leader proposes an entry that a promise reported.",
    ),
    Invariant(
        "promises-are-kept",
        always="A node never votes below its promise, and reports its votes to higher ballots.",
        source="PMS 2.2, P1a",
        sometimes="A promise has more than one page.",
    ),
    Invariant(
        "chosen-is-chosen",
        always="Every entry and membership that a node treats as chosen is chosen.",
        source="PMS 2.3: a learner must find out that a proposal was accepted by a majority",
        sometimes="A node learns entries that it did not vote for.",
    ),
    Invariant(
        "same-state",
        always="Nodes that have applied the same slots have the state that those slots produce.",
        source="Schneider 1990: replica coordination",
        sometimes="Digests of whole states are compared.",
    ),
    Invariant(
        "exactly-once",
        always=(
            "No command of a session is applied twice, or is in the log more often than it was "
            "submitted."
        ),
        source="Ongaro 2014, section 6.3",
        sometimes="A duplicate command gets the result that its session has cached.",
    ),
    Invariant(
        "clients-keep-order",
        always=(
            "A client first sends its commands in order, and none can take effect after a later "
            "release. A command that may be applied keeps its number, and is not reported as "
            "failed."
        ),
        source="paxos._engine.client.caller",
        sometimes="A release follows a command with an unknown outcome.",
    ),
    Invariant(
        "refused-is-refused",
        always="A command that was refused is not chosen.",
        source="paxos.log.events: a refused command was never proposed",
        sometimes="Commands are refused.",
    ),
    Invariant(
        "acknowledged-stays",
        always="A command that was acknowledged to a client stays on the disks.",
        source="paxos.log.slots: the newest vote of a chosen slot is what was chosen",
        sometimes="A node starts from a snapshot.",
    ),
    Invariant(
        "reads-are-fresh",
        always=(
            "A read reflects every command that was chosen before it was requested, and quorums "
            "have confirmed its leader since then, or granted it a read lease. A poll without a "
            "read ends when its leader steps down."
        ),
        source="paxos.log.reads",
        sometimes="A read is confirmed for a follower.",
    ),
    Invariant(
        "leases-hold",
        always=(
            "A read under a lease is never stale, if clock drift stays within the configured bound."
        ),
        source="paxos.log.reads",
        sometimes="A read is served without a round of messages.",
    ),
    Invariant(
        "linearizable",
        always="The clients' history is linearizable.",
        source="Herlihy and Wing 1990",
        sometimes="The history has an operation with an unknown outcome.",
    ),
    Invariant(
        "crash-in-a-chore",
        always="A crash during a snapshot or a trim loses nothing.",
        source="paxos.durable.write_ahead_log: a commit is atomic, through the manifest",
        sometimes="A node crashes between two disk calls of a snapshot or a trim.",
    ),
    Invariant(
        "installed",
        always="An installed snapshot equals the state of all other nodes at that slot.",
        source="paxos.state_machine._replica.replica: restore",
        sometimes="A node installs a snapshot that was sent in chunks.",
    ),
    Invariant(
        "calls-are-answered",
        always=(
            "Every call gets exactly one reply, unless its node exits. The time limit grows with "
            "the node's election timeout, which is longer on slow links, and with the time that "
            "the pending commands need to cross a link and reach a disk."
        ),
        source="paxos._wire.rpc: a node that does not know the outcome of a call reports that",
        sometimes="A node reports that the outcome of a call is unknown.",
    ),
    Invariant(
        "clients-go-on",
        always=(
            "A client gets a reply within a time limit, once any member that it knows of is "
            "healthy."
        ),
        source="paxos._engine.client: all nodes that a client knew may eventually be replaced",
        sometimes="Every node that a client started with has been replaced.",
    ),
    Invariant(
        "older-is-refused",
        always=(
            "No member accepts messages from a node with a stale data directory, once all members "
            "have saved that node's later disk position. A node that is told so leaves all "
            "elections."
        ),
        source="paxos._engine.cluster.rollback_detection",
        sometimes="A node with a stale data directory is rejected.",
    ),
    Invariant(
        "intact-is-accepted",
        always=(
            "No node is rejected as stale after a crash or a disk error, unless a disk was "
            "corrupted or replaced with a copy."
        ),
        source="paxos._engine.cluster.rollback_detection: a crash loses no synced batch",
        sometimes="A node restarts, and reports the lineage of its data directory.",
    ),
    Invariant(
        "one-cluster-id",
        always="All nodes have the same cluster ID, from before the first command on.",
        source="paxos._engine.cluster.identity",
        sometimes="A node learns the cluster ID from a snapshot.",
    ),
    Invariant(
        "switch-waits-for-all",
        always="A log switches formats once all members run the new release, and never before.",
        source="paxos._engine.cluster.upgrade",
        sometimes="A log switches after a member has gone back to the earlier release.",
    ),
    Invariant(
        "changes-are-serial",
        always="A membership change is proposed only when the members that it replaces are final.",
        source="Ours: a change replaces the whole member list",
        sometimes="A membership change is proposed.",
    ),
    Invariant(
        "removed-is-free",
        always=(
            "A removed node reports that it can be shut down only once every phase-1 quorum of "
            "the current members includes a node that has saved that all earlier slots are "
            "chosen."
        ),
        source="Viewstamped Replication Revisited, section 7",
        sometimes="A removed node reports that it can be shut down.",
    ),
    Invariant(
        "handed-over",
        always=(
            "A leader that transfers leadership steps down, and no other node leads under its "
            "ballot."
        ),
        source="paxos.log.messages: TakeOver",
        sometimes="The target of a leadership transfer becomes the leader.",
    ),
    *_OF_RECORDS,
    *_OF_CONNECTIONS,
    *OF_SHARED_OBJECTS,
)

SITUATIONS = {
    "two-leaders": "Two nodes both believe that they lead.",
    "read-during-election": "A read begins while a leader has a rival.",
    "read-during-change": "A read begins during a membership change.",
    "change-during-election": "A node learns of a membership change during an election.",
    "election-during-change": "A leader is elected during a membership change.",
    "snapshot-during-change": "A node installs a snapshot during a membership change.",
    "restart-during-change": "A node restarts during a membership change.",
    "reply-to-old-ballot": "A reply to one ballot of a node arrives during a later one.",
    "all-nodes-down": "All nodes are down at the same time.",
}
"""The situations in which a log is most likely to have bugs. `paxos sim` counts them."""


class Verdicts:
    """Collects the invariants that one run has exercised, and those that it has violated."""

    def __init__(self, listen: Callable[[Broke], object] = lambda broke: None) -> None:
        """Start with no results. `listen` is called with each violation as it is reported."""
        self.broken: list[Broke] = []
        """The violations, in order."""

        self.reached: set[str] = set()
        """The IDs of the invariants whose coverage condition ("sometimes") was met."""

        self._listen = listen

    def reach(self, claim: str) -> None:
        """Record that the invariant with this ID was exercised."""
        self.reached.add(claim)

    def report(self, claim: str, sentence: str) -> None:
        """Report a violation of the invariant with this ID."""
        self.broken.append(Broke(claim, sentence))
        self._listen(self.broken[-1])


def surprise(error: Exception) -> Broke:
    """Describe an unexpected exception as a violation."""
    return Broke("no-surprise", text_of_error(error))
