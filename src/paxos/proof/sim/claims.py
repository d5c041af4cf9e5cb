"""The invariants that the simulator checks in addition to `paxos.proof.scenario.invariants`.

PMS is Leslie Lamport, *Paxos Made Simple* (2001).
"""

from __future__ import annotations

from collections.abc import Callable

from paxos.proof.rules.own_code import text_of_error
from paxos.proof.scenario.happenings import Broke
from paxos.proof.scenario.invariants import (
    DURABLE_FIRST,
    IN_ORDER,
    NO_CONFLICT,
    WITHIN_THE_WINDOW,
    Invariant,
)


class Verdicts:
    """Collects the invariants that one run has exercised, and those that it has violated."""

    def __init__(self, listen: Callable[[Broke], object] = lambda broke: None) -> None:
        """`listen` is called with each violation as soon as it is reported."""
        self.broken: list[Broke] = []
        """The violations, in order."""

        self.reached: set[str] = set()
        """The IDs of the invariants whose coverage condition ("sometimes") was met."""

        self._listen = listen

    def reach(self, claim: Invariant) -> None:
        """Record that an invariant was exercised."""
        self.reached.add(claim.id)

    def report(self, claim: Invariant, sentence: str) -> None:
        """Report a violation."""
        self.broken.append(Broke(claim.id, sentence))
        self._listen(self.broken[-1])


# For both single-decree clusters and logs.

LEADER_CAN_COMMIT = Invariant(
    "leader-can-commit",
    "A node leads only while it could get a value chosen: its persist is less than one election"
    " timeout old, and a phase-2 quorum has replied within that time.",
    "paxos.heartbeat: a heartbeat means that its sender can get things chosen",
    "A leader steps down on its own.",
)
NOTHING_LOST = Invariant(
    "nothing-lost",
    "After a crash, a disk holds the acknowledged state, and possibly part of the next one.",
    "PMS 2.5: an acceptor records its response in stable storage before sending it",
    "A node restarts after an interrupted persist.",
)
DECAY_IS_FOUND = Invariant(
    "decay-is-found",
    "A store is reported as damaged if and only if its disk was corrupted.",
    "paxos.durable.store: `check` distinguishes fresh, sound, corrupt, lost and foreign stores",
    "A node stays down because its store is corrupt.",
)
PROGRESS = Invariant(
    "progress",
    "Once a quorum for each phase is healthy, every healthy node learns what is chosen within a"
    " time limit. In a log, a new write is also chosen.",
    "PMS 2.4: progress is guaranteed once a distinguished proposer can talk to a majority",
    "A decision is learned after the cluster was healed.",
)
TALK_ENDS = Invariant(
    "talk-ends",
    "Messages do not cause more messages forever: a run has a bounded number of effects.",
    "paxos.machine: a reply that is already queued is not queued again",
    "A run has more than a thousand effects.",
)
NO_SURPRISE = Invariant(
    "no-surprise",
    "Only the library's own errors are raised, and a node stops only if its disk fails.",
    "paxos.errors: no input from network or disk raises anything outside the two families",
    "One of the library's errors stops a node.",
)


def surprise(error: Exception) -> Broke:
    """Describe an unexpected exception as a violation."""
    return Broke(NO_SURPRISE.id, text_of_error(error))


OF_BOTH = (LEADER_CAN_COMMIT, NOTHING_LOST, DECAY_IS_FOUND, PROGRESS, TALK_ENDS, NO_SURPRISE)

# For single-decree clusters only.

TICK_MOVES_ON = Invariant(
    "tick-moves-on",
    "A tick handles all expired timers, so the next deadline is in the future.",
    "paxos.machine: `deadline` is when it wants the next tick",
    "A tick was due.",
)
LEADER_EXISTS = Invariant(
    "leader-exists",
    "If nothing is decided and a quorum for each phase is healthy, then within a time limit a"
    " leader emerges that a phase-2 quorum of healthy nodes follows.",
    "PMS 2.4: a distinguished proposer must be selected",
    "There is a leader although no value was proposed.",
)
SILENCE = Invariant(
    "silence",
    "Once all nodes know the decision, no message is sent and no timer is set.",
    "paxos.heartbeat: once it knows the decision it has no timers left",
    "The cluster goes quiet.",
)

OF_ONE_DECISION = (*OF_BOTH, TICK_MOVES_ON, NO_CONFLICT, LEADER_EXISTS, SILENCE)

# For logs only.

OF_A_LOG = [*OF_BOTH, DURABLE_FIRST, WITHIN_THE_WINDOW, IN_ORDER]


def _of_a_log(id: str, always: str, source: str, sometimes: str) -> Invariant:
    OF_A_LOG.append(Invariant(id, always, source, sometimes))
    return OF_A_LOG[-1]


ONE_VALUE_A_SLOT = _of_a_log(
    "one-value-a-slot",
    "At most one entry is chosen in a slot, and nodes learn only that one.",
    "PMS 2.1: only a single value is chosen",
    "An entry is chosen a second time, under a later ballot.",
)
ONE_VALUE_AN_ID = _of_a_log(
    "one-value-an-id",
    "Each ballot proposes at most one entry per slot, and only an entry that P2c allows.",
    "PMS 2.2, P2c",
    "A leader proposes an entry that a promise reported.",
)
PROMISES_ARE_KEPT = _of_a_log(
    "promises-are-kept",
    "A node never votes below its promise, and reports its votes to higher ballots.",
    "PMS 2.2, P1a",
    "A promise has more than one page.",
)
CHOSEN_IS_CHOSEN = _of_a_log(
    "chosen-is-chosen",
    "Every entry that a node reports as chosen is chosen.",
    "PMS 2.3: a learner must find out that a proposal was accepted by a majority",
    "A node learns entries that it did not vote for.",
)
SAME_STATE = _of_a_log(
    "same-state",
    "All nodes that have applied the same slots have the same digests.",
    "Schneider 1990: replica coordination",
    "Digests of whole states are compared.",
)
EXACTLY_ONCE = _of_a_log(
    "exactly-once",
    "No command of a session is applied twice, or is in the log more often than it was submitted.",
    "Ongaro 2014, section 6.3",
    "A duplicate command gets the result that its session has cached.",
)
REFUSED_IS_REFUSED = _of_a_log(
    "refused-is-refused",
    "A command that was refused is not chosen.",
    "paxos.log.events: surely not proposed",
    "Commands are refused.",
)
ACKNOWLEDGED_STAYS = _of_a_log(
    "acknowledged-stays",
    "A command that was acknowledged to a client stays on the disks.",
    "paxos.log.slots: the newest vote of a chosen slot is what was chosen",
    "A node starts from a snapshot.",
)
READS_ARE_FRESH = _of_a_log(
    "reads-are-fresh",
    "A read reflects every command that any node had applied when the read was requested.",
    "paxos.log.reads",
    "A read is confirmed for a follower.",
)
LEASES_HOLD = _of_a_log(
    "leases-hold",
    "A read under a lease is never stale, if clock drift stays within the configured bound.",
    "paxos.log.reads",
    "A read is served without a round of messages.",
)
LINEARIZABLE = _of_a_log(
    "linearizable",
    "The clients' history is linearizable.",
    "Herlihy and Wing 1990",
    "The history has an operation with an unknown outcome.",
)
CRASH_IN_A_CHORE = _of_a_log(
    "crash-in-a-chore",
    "A crash during a snapshot or a trim loses nothing.",
    "paxos.durable.write_ahead_log: a commit is atomic, through the manifest",
    "A node crashes between two disk calls of a snapshot or a trim.",
)
INSTALLED = _of_a_log(
    "installed",
    "An installed snapshot equals the state of all other nodes at that slot.",
    "paxos.state_machine.replica: restore",
    "A node installs a snapshot that was sent in chunks.",
)
CALLS_ARE_ANSWERED = _of_a_log(
    "calls-are-answered",
    "Every call gets exactly one reply, unless its node exits.",
    "paxos.engine.rpc: a node that does not know the outcome of a call reports that",
    "A node reports that the outcome of a call is unknown.",
)
CLIENTS_GO_ON = _of_a_log(
    "clients-go-on",
    "A client gets a reply within a time limit, once any member that it knows of is healthy.",
    "paxos.engine.client: all nodes that a client knew may eventually be replaced",
    "Every node that a client started with has been replaced.",
)
OLDER_IS_REFUSED = _of_a_log(
    "older-is-refused",
    "No member accepts messages from a node with a stale data directory, once all members have"
    " saved that node's later disk position.",
    "paxos.engine.rollback_detection",
    "A node with a stale data directory is rejected.",
)
REMOVED_IS_FREE = _of_a_log(
    "removed-is-free",
    "A removed node reports that it can be shut down only once every phase-1 quorum of the current"
    " members includes a node that has saved that all earlier slots are chosen.",
    "Viewstamped Replication Revisited, section 7",
    "A removed node reports that it can be shut down.",
)
HANDED_OVER = _of_a_log(
    "handed-over",
    "A leader that transfers leadership steps down, and no other node leads under its ballot.",
    "paxos.log.messages: TakeOver",
    "The target of a leadership transfer becomes the leader.",
)
LOCKS_EXCLUDE = _of_a_log(
    "locks-exclude",
    "No two clients believe they hold the same lock, unless a node's clock is faster than theirs.",
    "paxos.objects.lease_client: a lock is exclusive for as long as its holder believes it is held",
    "A lock passes to another client.",
)
TOKENS_RISE = _of_a_log(
    "tokens-rise",
    "Fencing tokens are unique, and no holder's token is lower than an earlier holder's.",
    "paxos.objects.locks: other services should reject lower fencing tokens",
    "A resource rejects a late write because its fencing token is stale.",
)
OLD_TOKENS_FAIL = _of_a_log(
    "old-tokens-fail",
    "No write that is guarded by a lock succeeds after one with a higher fencing token.",
    "paxos.objects.machine: guarded",
    "A write fails because its client has lost the lock.",
)
ITEMS_ARE_KEPT = _of_a_log(
    "items-are-kept",
    "A taken item returns to its queue if its client dies. It is finished once, and never lost.",
    "paxos.objects.machine: take",
    "An item is taken by a second client.",
)
LOCKS_COME_FREE = _of_a_log(
    "locks-come-free",
    "An uncontended lock can be acquired within a time limit, even if its last holder has died.",
    "paxos.objects.ticking: a client that dies loses its locks",
    "A lock is acquired after the last fault.",
)
EPHEMERAL_KEYS = _of_a_log(
    "ephemeral-keys",
    "An ephemeral key exists as long as its lease. A live client sets it again if it expires.",
    "paxos.objects.lease_client: ephemeral keys end with the lease",
    "An ephemeral key is removed.",
)
WATCHES_FOLLOW = _of_a_log(
    "watches-follow",
    "A watcher sees the true states of its object, in order, and catches up after the last fault.",
    "paxos.objects.reader: watch",
    "A watcher has missed changes, and reads the object again.",
)

WITNESSED = {
    "agreement": ONE_VALUE_A_SLOT,
    "one-value-an-id": ONE_VALUE_AN_ID,
    "promises-allow-it": ONE_VALUE_AN_ID,
    "promise-kept": PROMISES_ARE_KEPT,
    "promise-tells-all": PROMISES_ARE_KEPT,
    "within-the-window": WITHIN_THE_WINDOW,
    "learns-what-is-chosen": CHOSEN_IS_CHOSEN,
    "chosen-below-is-chosen": CHOSEN_IS_CHOSEN,
}
"""The invariant that corresponds to each rule of `paxos.proof.scenario.witness`."""

TESTED_BY = {
    "agreement": ONE_VALUE_A_SLOT,
    "promises-allow-it": ONE_VALUE_AN_ID,
    "durable-first": DURABLE_FIRST,
    "page-split": PROMISES_ARE_KEPT,
    "changed": WITHIN_THE_WINDOW,
    "taught": CHOSEN_IS_CHOSEN,
    "validity": IN_ORDER,
}
"""The invariant that each of the witness's coverage conditions exercises."""
