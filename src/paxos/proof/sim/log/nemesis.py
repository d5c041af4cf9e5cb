"""The adversary of a short run, which reacts to what the nodes do.

It fires the plan's triggers, answers new requests with old messages, and keeps calling nodes that a
real client would have left. `Nemesis` is Jepsen's name for this role.
"""

from collections import defaultdict
from itertools import count
from typing import NamedTuple, cast

from paxos._wire import rpc
from paxos.log import messages
from paxos.log.entries import Change
from paxos.log.events import MembersChanged
from paxos.messages import Heartbeat, HeartbeatAnswer, LeadershipAcquired
from paxos.proof.scenario import trace
from paxos.proof.scenario.commands import Ending, Link
from paxos.proof.scenario.trace import AnyEnvelope
from paxos.proof.sim.faults import Fault
from paxos.proof.sim.log.calls import Calls
from paxos.proof.sim.log.key_value import KeyValueAsk
from paxos.proof.sim.log.members import Administrator
from paxos.proof.sim.log.plan import MEMBER_CHANGES, LogPlan
from paxos.proof.sim.log.triggers import Disruption, Moment, Trigger
from paxos.proof.sim.plan import Injection, between, rng_for
from paxos.proof.sim.run import Run
from paxos.state_machine._calls.sessions import ClientRequest, OpenSession, encode_request
from paxos.store._disk_tasks import FinishSnapshot, InstallFetched

MOMENTS: dict[type, Moment] = {
    messages.PrepareFrom: Moment.PREPARE,
    messages.PromiseFrom: Moment.PROMISE,
    messages.AcceptIn: Moment.PROPOSAL,
    messages.AcceptedIn: Moment.VOTE,
    messages.Confirm: Moment.READ_ROUND,
    messages.Confirmed: Moment.CONFIRMATION,
    messages.TakeOver: Moment.HANDOVER,
    Change: Moment.CHANGE_PROPOSED,
    LeadershipAcquired: Moment.ELECTED,
    MembersChanged: Moment.CHANGE_LEARNED,
    FinishSnapshot: Moment.SNAPSHOT,
    InstallFetched: Moment.INSTALL,
    trace.Restarted: Moment.RESTART,
}
"""The moment that each type of message, entry, event or disk task stands for."""

READ_AT = (Moment.ELECTED, Moment.HANDOVER, Moment.CHANGE_PROPOSED, Moment.CHANGE_LEARNED)
"""The moments at which a leader's right to confirm reads changes."""

REPLIES: dict[type, type] = {
    messages.PrepareFrom: messages.PromiseFrom,
    messages.AcceptIn: messages.AcceptedIn,
    messages.Confirm: messages.Confirmed,
    messages.AskToRead: messages.ReadFrom,
    messages.Learn: messages.Decisions,
}
"""The type of the reply to each type of request."""

HEARTBEATS = (Heartbeat, HeartbeatAnswer)
"""These are never delivered late, because that only lengthens the nodes' election timeouts."""

ENDINGS = {Disruption.POWER_CUT: Ending.POWER_TORN, Disruption.BLACKOUT: Ending.POWER_OLD}


class _Block(NamedTuple):
    """A link that carries nothing until a given time."""

    until: float
    fault: Fault


class Nemesis:
    """Disturbs one run until its faults end."""

    def __init__(self, run: Run, plan: LogPlan, calls: Calls, members: Administrator) -> None:
        self._run = run
        self._time = run.time
        self._plan = plan
        self._calls = calls
        self._members = members
        self._rng = rng_for(plan.seed, "nemesis")
        self._triggers = list(plan.triggers)
        self._blocks: dict[Link, _Block] = {}
        self._held: list[AnyEnvelope] = []
        self._sent = defaultdict[Link, dict[type, list[AnyEnvelope]]](dict)
        self._writes = count(1)
        self._query = rpc.Ask(0, calls.query_of(KeyValueAsk("get", "probe")), False)

    @property
    def _is_active(self) -> bool:
        return self._plan.is_short and self._time.now < self._plan.lasts

    # Events.

    def on_left(self, left: trace.Left) -> None:
        envelope: AnyEnvelope = left.envelope
        message = cast("messages.LogMessage[bytes]", envelope.message)
        if not self._is_active or isinstance(message, HEARTBEATS):
            return
        sender = envelope.sender.node_id
        if sender == envelope.recipient:
            return
        self._react(sender, message)
        if isinstance(message, messages.AcceptIn):
            self._react(sender, message.proposal.value)
        sent_by_type = self._sent[sender, envelope.recipient]
        sent_by_type.setdefault(type(message), []).append(envelope)
        if self._rng.random() < self._plan.replays:
            self._replay((envelope.recipient, sender), REPLIES.get(type(message)))

    def on_told(self, told: trace.Told) -> None:
        self._react(told.node_id, told.event)

    def on_job_began(self, began: trace.JobBegan) -> None:
        self._react(began.node_id, began.job)

    def on_restarted(self, restarted: trace.Restarted) -> None:
        self._react(restarted.node_id, restarted)

    def _react(self, node_id: str, cause: object) -> None:
        moment = MOMENTS.get(type(cause))
        if moment is None or not self._is_active:
            return
        if moment in READ_AT and node_id == self._run.stage.leaders.newest:
            for delay in (0.0, self._rng.uniform(0.0, 0.05)):
                self._time.put_in(delay, self._calls.ask, node_id, self._query)
        if moment in (Moment.PREPARE, Moment.ELECTED) and self._rng.random() < 0.3:
            self._release_held()
        for trigger in self._triggers:
            if trigger.moment is moment and trigger.at <= self._time.now:
                self._triggers.remove(trigger)
                self._time.put_in(trigger.delay, self._fire, trigger, node_id)
                return

    # Disruptions.

    def _fire(self, trigger: Trigger, node_id: str) -> None:
        if not self._is_active:
            return
        if trigger.at_leader:
            node_id = self._run.stage.leaders.newest or node_id
        disruption = trigger.disruption
        fault = disruption.fault
        if fault is None:
            operations = MEMBER_CHANGES if disruption is Disruption.CHANGE else ("transfer",)
            self._members.act(self._rng.choice(operations))
        elif fault in (Fault.PARTITION, Fault.ONE_WAY, Fault.LATE):
            for link in self._links(disruption, node_id):
                self._blocks[link] = _Block(self._time.now + trigger.lasts, fault)
        else:
            ending = ENDINGS.get(disruption, Ending.KILL_WRITTEN)
            victims = self._plan.node_ids if disruption is Disruption.BLACKOUT else (node_id,)
            for victim in victims:
                step = self._rng.randrange(1 << 16)  # selects the disk step of a crash
                injection = Injection(
                    fault, victim, at=None, lasts=trigger.lasts, ending=ending, step=step
                )
                self._run.inject(injection)

    def _links(self, disruption: Disruption, node_id: str) -> tuple[Link, ...]:
        others = [other for other in self._plan.node_ids if other != node_id]
        match disruption:
            case Disruption.MUTE | Disruption.HOLD_SENT:
                return tuple((node_id, other) for other in others)
            case Disruption.DEAFEN | Disruption.HOLD_RECEIVED:
                return tuple((other, node_id) for other in others)
            case Disruption.SPLIT:
                self._rng.shuffle(others)
                return between([node_id, *others[:1]], others[1:])
            case _:
                return between([node_id], others)

    # Messages.

    def intercepts(self, envelope: AnyEnvelope) -> bool:
        """Drop or hold back a message that is about to arrive. Return False to let it through."""
        if not self._is_active:
            return False
        block = self._blocks.get((envelope.sender.node_id, envelope.recipient))
        if block is None or block.until <= self._time.now:
            return self._race_with_prepare(envelope)
        self._time.happened[block.fault] += 1
        if block.fault is Fault.LATE and not isinstance(envelope.message, HEARTBEATS):
            self._held.append(envelope)
        return True

    def _race_with_prepare(self, envelope: AnyEnvelope) -> bool:
        """Sometimes give a leader a call in the same batch of inputs as its rival's Prepare.

        Return True if the message was rescheduled to arrive after that call.
        """
        leader = envelope.recipient
        is_prepare = isinstance(envelope.message, messages.PrepareFrom)
        if not is_prepare or leader != self._run.stage.leaders.newest:
            return False
        if self._rng.random() < 0.7:
            return False
        call = self._rng.choice((self._query, self._next_write(), rpc.AskForTransfer(0, leader)))
        self._time.put_in(0.0, self._calls.ask, leader, call)
        self._time.put_in(0.0, self._time.arrive, envelope)
        return True

    def _release_held(self) -> None:
        for envelope in self._held:
            self._time.put_in(self._rng.uniform(0.0, 0.02), self._time.arrive, envelope)
        self._held.clear()

    def _replay(self, link: Link, expected: type | None) -> None:
        """Deliver an old message again, often of the type that its recipient now waits for."""
        rng = self._rng
        sent = self._sent[link]
        if not sent:
            return
        if expected is None or expected not in sent or rng.random() < 0.5:
            expected = rng.choice(list(sent))
        candidates = rng.choice((sent[expected], sent[expected][-2:]))
        self._time.happened[Fault.REPEAT] += 1
        self._time.put_in(rng.uniform(0.0, 0.002), self._time.arrive, rng.choice(candidates))

    # Calls.

    def probe(self) -> None:
        """Call each node that believes it leads, read from any node, and do so again later."""
        if not self._is_active or not self._plan.probe_pace:
            return
        rng = self._rng
        self._time.put_in(rng.expovariate(1 / self._plan.probe_pace), self.probe)
        for node_id in self._plan.node_ids:
            node = self._run.node(node_id)
            if node is None or not node.heartbeats.leads:
                continue
            for _ in range(rng.choice((1, 1, 3))):
                call = self._query if rng.random() < 0.4 else self._next_write()
                self._time.put_in(rng.uniform(0.0, 0.01), self._calls.ask, node_id, call)
        if rng.random() < 0.3:
            self._calls.ask(rng.choice(self._plan.node_ids), self._query)

    def _next_write(self) -> rpc.Submit:
        number = next(self._writes)
        if self._rng.random() < self._plan.evictions:
            return rpc.Submit(0, encode_request(OpenSession(number)))
        operations = ["put", "append"]
        if self._plan.profile.bad_commands:
            operations.append("fail")
        operation = operations[number % len(operations)]
        padding = "." * self._plan.profile.padding if operation == "put" else ""
        command = self._calls.command_of(KeyValueAsk(operation, "probe", f"{number}{padding}"))
        return rpc.Submit(0, encode_request(ClientRequest(None, number, 0, command)))
