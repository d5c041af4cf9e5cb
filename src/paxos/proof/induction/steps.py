"""Everything that can happen in a cluster. Each step calls a real method in an arbitrary state.

A step assumes only that its message was sent. A Nack needs not even that, and neither does a
message from a node that is not a member: these may contain anything.
"""

from collections.abc import Callable
from typing import Any

from paxos.messages import (
    NOTHING_ACCEPTED,
    Accept,
    Accepted,
    Chosen,
    Nack,
    Prepare,
    Promise,
)
from paxos.node import Acceptor, DurableState, Learner, Node, Proposer
from paxos.proof.induction.formulas import (
    ID,
    NO_ID,
    Term,
    and_,
    at_most,
    equal,
    implies,
    less,
    not_,
    or_,
    variable,
)
from paxos.proof.induction.invariant import (
    DURABLE_STATE_ADVANCES,
    PREPARE_NAMES_BALLOT,
    Proposition,
)
from paxos.proof.induction.roles import Roles
from paxos.proof.induction.state import AcceptorState, Maybe, ProposerState, State, node_named
from paxos.proof.induction.symbols import (
    SymbolicNonmember,
    has_type,
    id_term,
    number_term,
    refuse_object,
    symbolic_id,
)

NONMEMBER = "X"
"""One sender that is not a member. Code can do more with it than with a symbol for all of them,
so a bug that counts it shows as a counterexample.
"""

# The contents of the message that is delivered.
MESSAGE_ID = ID.named("message")
MESSAGE_VALUE = variable("value", "message")
REPORTED_ID = ID.named("reported")


class Transition:
    """One step on one path. Its public methods are the steps."""

    def __init__(self, roles: Roles, before: State) -> None:
        self._roles = roles
        self._path = roles.path
        self._before = before

        self.after = before
        self.obligations: list[tuple[Proposition, Term]] = []
        """What must be proved about this step, in addition to the lemmas."""

        self.member: str | None = None
        """The member whose acceptor takes part, if any."""

        self.actors: tuple[str, ...] = ()
        self.arguments: tuple[object, ...] = ()
        """The roles that take part, and the arguments of the method, for a counterexample."""

    # Acceptors.

    def receive_prepare(self) -> None:
        """Deliver any Prepare whose number its proposer has saved."""
        self._path.assume(and_(less("0", MESSAGE_ID.number), less("0", MESSAGE_ID.node)))
        for proposer in self._before.proposers:
            is_saved = at_most(MESSAGE_ID.number, proposer.saved)
            self._path.assume(implies(proposer.owns(MESSAGE_ID), is_saved))
        prepare = Prepare(symbolic_id(self._path, MESSAGE_ID))
        self._ask_acceptor("receive_prepare", prepare, reply=Promise)

    def receive_accept(self) -> None:
        """Deliver an Accept."""
        self._path.assume(self._before.proposed(MESSAGE_ID, MESSAGE_VALUE))
        accept = Accept(self._roles.proposal(MESSAGE_ID, MESSAGE_VALUE))
        self._ask_acceptor("receive_accept", accept, reply=Accepted)

    def _ask_acceptor(self, method: str, request: object, reply: type) -> None:
        self.member = self._path.choose(self._path.members)
        index = self._path.members.index(self.member)
        before = self._before.acceptors[index]
        result = self._call("acceptor", self._roles.acceptor(before), method, request)
        acceptor, message = self._pair(result)
        after = self._roles.acceptor_state(acceptor, before)
        self.obligations.append((DURABLE_STATE_ADVANCES, self._advances(before, after)))
        if self._is_sent(message, reply, Nack):
            after = self._with_reply(after, message)
        self.after = self.after.with_acceptor(index, after)

    def _with_reply(self, acceptor: AcceptorState, reply: Any) -> AcceptorState:
        if has_type(reply, Accepted):
            vote = self._roles.proposal_terms(reply.proposal)
            return acceptor._replace(votes=acceptor.votes.adding(*vote.id, vote.value))
        id = id_term(self._path, reply.id)
        if type(reply) is Nack:
            id_term(self._path, reply.promised)
            return acceptor
        if reply.accepted is NOTHING_ACCEPTED:
            return acceptor._replace(empty_promises=acceptor.empty_promises.adding(*id))
        vote = self._roles.proposal_terms(reply.accepted, NOTHING_ACCEPTED)
        return acceptor._replace(promises=acceptor.promises.adding(*id, *vote.id, vote.value))

    def _advances(self, older: AcceptorState, newer: AcceptorState) -> Term:
        """Relate two states of an acceptor. This is transitive, so it spans any number of steps."""
        vote = newer.accepted
        is_allowed = and_(
            vote.exists,
            self._before.proposed(vote.id, vote.value),
            older.promised.at_most(vote.id),
        )
        keeps_promise = older.promised.at_most(newer.promised)
        return and_(keeps_promise, or_(vote.equals(older.accepted), is_allowed))

    # Proposers.

    def propose(self) -> None:
        """Request any value."""
        self.after = self.after._replace(requests=self.after.requests.adding(MESSAGE_VALUE))
        result = self._call_proposer("propose", self._roles.value(MESSAGE_VALUE))
        self._update_proposer(*self._pair(result), Accept)

    def prepare(self) -> None:
        """Start a ballot."""
        result = self._call_proposer("prepare")
        self._update_proposer(*self._pair(result), Prepare)

    def receive_promise(self) -> None:
        """Deliver a Promise, even one that was meant for another proposer."""
        sender, acceptor = self._choose_sender()
        accepted: Any = NOTHING_ACCEPTED
        if self._path.choose((False, True)):
            accepted = self._roles.proposal(REPORTED_ID, MESSAGE_VALUE)
            if acceptor is not None:
                self._path.assume(acceptor.promises.has(*MESSAGE_ID, *REPORTED_ID, MESSAGE_VALUE))
        elif acceptor is not None:
            self._path.assume(acceptor.empty_promises.has(*MESSAGE_ID))
        promise = Promise[Any](symbolic_id(self._path, MESSAGE_ID), accepted)
        result = self._call_proposer("receive_promise", sender, promise)
        self._update_proposer(*self._pair(result), Accept)

    def receive_nack(self) -> None:
        """Deliver any Nack."""
        sender, _ = self._choose_sender()
        nack = Nack(symbolic_id(self._path, MESSAGE_ID), symbolic_id(self._path, REPORTED_ID))
        self._update_proposer(self._call_proposer("receive_nack", sender, nack))

    def observe(self) -> None:
        """Report any ID."""
        self._update_proposer(self._call_proposer("observe", symbolic_id(self._path, MESSAGE_ID)))

    def abandon(self) -> None:
        """End the ballot."""
        self._update_proposer(self._call_proposer("abandon"))

    def unanswered(self) -> None:
        """Retransmit."""
        self.actors = ("proposer",)
        proposer = self._roles.proposer(self._before.proposer)
        self._update_proposer(proposer, proposer.unanswered, Prepare, Accept)

    def _call_proposer(self, method: str, *arguments: object) -> object:
        proposer = self._roles.proposer(self._before.proposer)
        return self._call("proposer", proposer, method, *arguments)

    def _update_proposer(self, proposer: object, message: Any = None, *allowed: type) -> None:
        """Record the proposer's new state, and its message, whose type must be in `allowed`.

        An obligation is a named formula that the solver must prove about this step.
        """
        before = self._before.proposer
        after = self._roles.proposer_state(proposer, before)
        self.after = self.after._replace(proposer=after)
        ballot_never_decreases = at_most(before.ballot.number, after.ballot.number)
        self.obligations.append((DURABLE_STATE_ADVANCES, ballot_never_decreases))
        if not self._is_sent(message, *allowed):
            return
        if type(message) is Prepare:
            prepare_id = id_term(self._path, message.id)
            is_for_current_ballot = and_(
                prepare_id.equals(after.ballot), not_(prepare_id.equals(NO_ID))
            )
            self.obligations.append((PREPARE_NAMES_BALLOT, is_for_current_ballot))
        else:  # an Accept
            proposal = self._roles.proposal_terms(message.proposal)
            accepts = self.after.accepts.adding(*proposal.id, proposal.value)
            self.after = self.after._replace(accepts=accepts)

    # Learners.

    def receive_accepted(self) -> None:
        """Deliver a vote."""
        sender, acceptor = self._choose_sender()
        if acceptor is not None:
            self._path.assume(acceptor.voted(MESSAGE_ID, MESSAGE_VALUE))
        accepted = Accepted(self._roles.proposal(MESSAGE_ID, MESSAGE_VALUE))
        learner = self._roles.learner(self._before.learner)
        result = self._call("learner", learner, "receive_accepted", sender, accepted)
        next_learner, message = self._pair(result)
        self._update_learner(next_learner)
        if self._is_sent(message, Chosen):
            self._announce(self._roles.proposal_terms(message.proposal))

    def receive_chosen(self) -> None:
        """Deliver a Chosen."""
        self._path.assume(self._before.announcements.has(*MESSAGE_ID, MESSAGE_VALUE))
        chosen = Chosen(self._roles.proposal(MESSAGE_ID, MESSAGE_VALUE))
        learner = self._roles.learner(self._before.learner)
        self._update_learner(self._call("learner", learner, "receive_chosen", chosen))

    def tell(self) -> None:
        """Announce what the learner holds as chosen, as `Node.tell` does."""
        known = self._before.learner.chosen
        self._path.assume(known.exists)
        self._announce(known)

    def _announce(self, chosen: Maybe) -> None:
        announcements = self.after.announcements.adding(*chosen.id, chosen.value)
        self.after = self.after._replace(announcements=announcements)

    def _update_learner(self, learner: object) -> None:
        after = self._roles.learner_state(learner, self._before.learner)
        self.after = self.after._replace(learner=after)

    # Disks, starts and restarts.

    def save(self) -> None:
        """Complete the write of a ballot number, which releases its Prepare."""
        proposer = self._before.proposer
        number = MESSAGE_ID.number
        self._path.assume(at_most(proposer.saved, number))
        self._path.assume(at_most(number, proposer.ballot.number))
        self.after = self.after._replace(proposer=proposer._replace(saved=number))

    def start(self) -> None:
        """Start a node that has never run, from `Node.recover` or from the roles' constructors."""
        proposer = self._before.proposer
        acceptor = self._choose_own_acceptor()
        self._path.assume(equal(proposer.saved, "0"))
        self._path.assume(and_(acceptor.promised.equals(NO_ID), not_(acceptor.accepted.exists)))
        if self._path.choose((True, False)):
            self._recover(self._path.choose((None, DurableState[Any]())))
            return
        roles = self._roles
        self._install(
            roles.class_for(Proposer)(roles.node_id(proposer), roles.quorums),
            roles.class_for(Acceptor)(),
            roles.class_for(Learner)(roles.quorums),
        )

    def restart(self) -> None:
        """Crash during a write, and recover from any mixture of the older and the newer fields.

        The older state is the last one that was saved. The newer one is any number of steps ahead,
        and no Prepare, Promise or vote has revealed it.
        """
        # Also try `None` as each value, because `Node.recover` itself uses `is None`.
        self._roles.tries_none = True
        older_acceptor = self._choose_own_acceptor()
        newer_acceptor = AcceptorState.named("newer")
        self._path.assume(self._advances(older_acceptor, newer_acceptor))

        saved_ballot_number = self._before.proposer.saved
        older_proposer = self._earlier_proposer("older")
        newer_proposer = self._earlier_proposer("newer")
        self._path.assume(equal(older_proposer.ballot.number, saved_ballot_number))
        self._path.assume(at_most(saved_ballot_number, newer_proposer.ballot.number))

        older = self._durable(older_proposer, older_acceptor)
        newer = self._durable(newer_proposer, newer_acceptor)
        mixture: dict[str, Any] = {}
        for name in DurableState.__struct_fields__:
            # `choose` forks the path, so every combination of older and newer fields is checked.
            mixture[name] = getattr(self._path.choose((older, newer)), name)
        self._recover(DurableState[Any](**mixture))

    def _choose_own_acceptor(self) -> AcceptorState:
        """Return the acceptor of a starting node. That of a nonmember may be in any state."""
        self.member = self._path.choose((*self._path.members, None))
        if self.member is None:
            self.actors = ("proposer", "learner")
            return AcceptorState.named("nonmember")
        self.actors = ("acceptor", "proposer", "learner")
        return self._before.acceptors[self._path.members.index(self.member)]

    def _earlier_proposer(self, name: str) -> ProposerState:
        """Return the proposer as it was when a write began."""
        proposer = ProposerState.named(name, self._path.members)
        return proposer._replace(node=self._before.proposer.node)

    def _durable(self, proposer: ProposerState, acceptor: AcceptorState) -> object:
        """Return a node's durable state. Its fields must have the types that a store can save."""
        durable: Any = self._roles.node(proposer, acceptor).durable
        if not has_type(durable, DurableState):
            refuse_object(self._path, durable, "a DurableState")
        number_term(self._path, durable.ballot)
        id_term(self._path, durable.promised)
        self._roles.proposal_terms(durable.accepted, NOTHING_ACCEPTED)
        return durable

    def _recover(self, durable: DurableState[Any] | None) -> None:
        roles = self._roles
        self.arguments = (durable,)
        identity = roles.identity(self._before.proposer)
        node = roles.class_for(Node).recover(identity, roles.quorums, durable)
        if roles.fields(node, Node)["identity"] is not identity:
            self._path.refuse("it changes its identity")
        # `recover` builds the library's roles, which the tools then replace field by field.
        restored: Node[Any] = roles.breakage.with_roles(node)
        self._install(restored.proposer, restored.acceptor, restored.learner)

    def _install(self, proposer: object, acceptor: object, learner: object) -> None:
        """Replace all three roles of a node."""
        self._update_learner(learner)
        new_proposer = self._roles.proposer_state(proposer, self._before.proposer)
        self.after = self.after._replace(proposer=new_proposer)
        if self.member is None:
            return
        index = self._path.members.index(self.member)
        after = self._roles.acceptor_state(acceptor, self._before.acceptors[index])
        # A vote that has reached the disk counts as cast, even if its message was never sent.
        vote: Maybe = after.accepted
        if self._path.branch(vote.exists):
            after = after._replace(votes=after.votes.adding(*vote.id, vote.value))
        self.after = self.after.with_acceptor(index, after)

    # Helpers.

    def _choose_sender(self) -> tuple[object, AcceptorState | None]:
        """Return any sender, and its acceptor if it is a member."""
        members = self._path.members
        sender = self._path.choose((*members, NONMEMBER, None))
        if sender in members:
            return sender, self._before.acceptors[members.index(sender)]
        if sender is not None:
            return sender, None
        node = variable("node", "sender")
        for member in members:
            self._path.assume(not_(equal(node, node_named(member))))
        return SymbolicNonmember(self._path, node), None

    def _call(self, actor: str, role: object, method: str, *arguments: object) -> object:
        self.actors = (actor,)
        self.arguments = arguments
        return getattr(role, method)(*arguments)

    def _pair(self, result: Any) -> tuple[object, Any]:
        if not has_type(result, tuple) or len(result) != 2:
            refuse_object(self._path, result, "the next state, and a message or None")
        return result[0], result[1]

    def _is_sent(self, message: object, *allowed: type) -> bool:
        """Whether a method has returned a message. Its type must be one of those allowed."""
        if message is not None and type(message) not in allowed:
            refuse_object(self._path, message, " or ".join(kind.__name__ for kind in allowed))
        return message is not None


STEPS: dict[str, Callable[[Transition], None]] = {
    "Acceptor.receive_prepare": Transition.receive_prepare,
    "Acceptor.receive_accept": Transition.receive_accept,
    "Proposer.propose": Transition.propose,
    "Proposer.prepare": Transition.prepare,
    "Proposer.receive_promise": Transition.receive_promise,
    "Proposer.receive_nack": Transition.receive_nack,
    "Proposer.observe": Transition.observe,
    "Proposer.abandon": Transition.abandon,
    "Proposer.unanswered": Transition.unanswered,
    "Learner.receive_accepted": Transition.receive_accepted,
    "Learner.receive_chosen": Transition.receive_chosen,
    "Node.recover": Transition.restart,
    "the first start": Transition.start,
    "a completed write": Transition.save,
    "a repeated Chosen": Transition.tell,
}
"""All steps, by name. A step that calls a method is named after it."""
