"""Generates the faults of a run, without knowing the algorithm.

Uniformly random faults rarely break consensus. Bugs appear when one node gets partway with a bare
majority, and another one takes over with a different majority. So a run is a series of such
*attempts*.

An attempt delivers the newest messages first. So its leader moves on with the fewest replies that
its code accepts, and the other nodes learn as little as possible.
"""

from random import Random

from paxos.workbench._cluster import VALUES, MessageID, ProcessCluster
from paxos.workbench._links import Links
from paxos.workbench._plan import Stage, draw_plan

_MAX_STEPS = 400
_MAX_ATTEMPT_STEPS = 100
_MAX_PROMPTS = 3

Bundle = list[MessageID]
"""Messages that were sent together on one link, and arrive in order."""


class Adversary:
    """Drives a cluster through one run, up to the point where the network heals."""

    def __init__(self, cluster: ProcessCluster, stage: Stage, *, heals: bool) -> None:
        self._cluster = cluster
        self._stage = stage
        self._random = Random(f"{stage} {cluster.seed}")  # noqa: S311 - a simulation
        self._plan = draw_plan(self._random, stage, heals=heals)
        self._leader = self._random.choice(cluster.names)
        """The node that makes the current attempt."""

        self._previous_leader = self._random.choice(cluster.names)
        self._has_clients = True
        """Whether it gets new requests. Without them, it works only on what it inherits."""

        self._pipelines = False
        """Whether it gets another request as soon as its second phase begins."""

        self._group: list[str] = []
        """The nodes that it can reach, the fastest first."""

        self._avoided: str | None = None
        """The last node to decide a slot first. It would tell the others, and hide their bugs."""

        self._lost: set[MessageID] = set()
        """Messages that would spread a decision."""

        self._stacks: dict[str, list[Bundle]] = {name: [] for name in cluster.names}
        """The undelivered messages of each node's latest attempt, which may be resumed."""

        self._phases: list[str] = []
        """The kinds of message that the leader has broadcast in this attempt."""

        self._links = Links(cluster, stage)
        self._replies: dict[tuple[str, str], list[MessageID]] = {}
        """All replies, by their recipient and the kind of message that they answer."""

    def _happens(self, probability: float) -> bool:
        return self._random.random() < probability

    def play(self) -> None:
        """Perform the steps. Raises `Failure` if one of them fails."""
        cluster = self._cluster
        random = self._random
        if self._stage is Stage.NO_FAULTS:
            self._compete()
            return
        for unfinished in self._plan.unfinished_attempts:
            for _ in range(unfinished):
                self._attempt(is_cut_short=True)
            self._attempt(is_cut_short=not self._plan.finishes)
        if self._stage < Stage.DELAY or self._happens(0.7):
            cluster.do("drop all")
        if self._stage is Stage.CRASHES and self._happens(0.5):
            for name in random.sample(cluster.names, len(cluster.names) - cluster.majority):
                cluster.do("crash", name)
        if self._happens(0.5):
            self._request(random.choice(list(cluster.running)))

    def _compete(self) -> None:
        """Make up to three requests, at once or with some deliveries between them."""
        cluster = self._cluster
        gap = self._random.choice((0, 0, 0, 3, 10, 40))
        for name in self._random.sample(cluster.names, self._random.choice((1, 2, 3, 3))):
            self._request(name)
            for _ in range(gap):
                oldest = next(iter(cluster.in_flight), None)
                if oldest is not None:
                    cluster.do("deliver", oldest.recipient, oldest)

    def _request(self, name: str) -> None:
        number = len(self._cluster.requested) % self._plan.distinct_values
        value = VALUES[(self._cluster.seed + number) % len(VALUES)]  # no value is in every run
        self._cluster.do("request", name, value=value)

    def _attempt(self, *, is_cut_short: bool) -> None:
        """Let one node act until a new slot is decided, or until a random point before that."""
        cluster = self._cluster
        self._between_attempts()
        stack = self._stacks[self._leader]
        last_phase = self._random.choice(self._plan.last_phases)
        self._has_clients = is_cut_short or self._happens(self._plan.request)
        slots = len(cluster.first_decisions)
        end = min(_MAX_STEPS, len(cluster.steps) + _MAX_ATTEMPT_STEPS)
        prompts = 0
        while len(cluster.steps) < end and len(cluster.first_decisions) == slots:
            if is_cut_short and len(self._phases) >= last_phase:
                self._cut_short(stack)
                return
            bundle = self._pop_bundle(stack)
            if bundle is not None:
                self._deliver_bundle(bundle)
            elif prompts < _MAX_PROMPTS and self._prompt():
                prompts += 1
                if prompts == _MAX_PROMPTS - 1:
                    self._has_clients = True
            else:
                return

    def _cut_short(self, stack: list[Bundle]) -> None:
        """Deliver the leader's last broadcast to a few nodes, and perhaps their replies."""
        phase = self._leader, self._phases[-1]
        bundles = [bundle for bundle in stack if (bundle[-1].sender, bundle[-1].kind) == phase]
        counts = (1, 2, 3) if len(self._phases) == 1 else self._plan.last_recipients
        bundles.reverse()
        for bundle in bundles[: self._random.choice(counts)]:
            stack.remove(bundle)
            height = len(stack)
            self._deliver_bundle(bundle)
            if self._happens(0.35):
                replies = stack[height:]
                del stack[height:]
                for reply in replies:
                    self._deliver_bundle(reply)

    def _between_attempts(self) -> None:
        """Crash nodes, deliver stragglers, and choose the next leader."""
        cluster = self._cluster
        for name in cluster.names:
            if self._happens(self._plan.crash * 0.7):
                self._reboot(name)
        self._links.take_new()
        candidates = self._candidates()
        if self._happens(self._plan.straggler):
            # The messages of the attempt that has just ended would only complete it.
            recent = {id for bundle in self._stacks[self._leader] for id in bundle}
            old = cluster.sent if self._happens(self._plan.duplicate) else cluster.in_flight
            stragglers = [id for id in old if id.recipient in candidates and id not in recent]
            for id in self._random.sample(stragglers, min(len(stragglers), 4)):
                self._deliver(id)
        self._links.take_new()
        leader = self._random.choice(candidates)
        rival = self._previous_leader
        if rival in candidates and self._happens(self._plan.comeback):
            leader = rival
        self._previous_leader = self._leader
        self._leader = leader
        self._phases.clear()
        self._regroup()
        if not self._happens(self._plan.resume):
            self._stacks[self._leader].clear()

    def _candidates(self) -> list[str]:
        if self._happens(self._plan.avoid):
            return [name for name in self._cluster.names if name != self._avoided]
        return list(self._cluster.names)

    def _regroup(self) -> None:
        candidates = self._candidates()
        self._random.shuffle(candidates)
        if self._happens(0.4):
            candidates.sort(key=lambda name: name != self._leader)
        if self._plan.separates_rivals and self._previous_leader != self._leader:
            candidates.sort(key=lambda name: name == self._previous_leader)
        reaches_all = self._happens(0.15 + self._plan.disorder)
        self._group = candidates if reaches_all else candidates[: self._cluster.majority]

    def _prompt(self) -> bool:
        """Give the leader a request, timeouts, or both. Return whether it has sent anything."""
        cluster = self._cluster
        self._stacks[self._leader].clear()
        if self._happens(self._plan.burst):
            # A failure detector needs many ticks of silence, perhaps on a whole majority.
            names = self._group if self._happens(0.3) else [self._leader]
            for name in names:
                cluster.do("timeout", name, ticks=self._random.choice((2, 4, 8, 20)))
            self._links.take_new()
        sent_before = len(cluster.sent)
        if not cluster.requested or self._has_clients:
            self._request(self._leader)
        # A single message is probably the request, on its way to another leader.
        is_waiting = len(cluster.sent) - sent_before <= 1
        # If requests start ballots, another one would only abort this attempt.
        self._pipelines = self._happens(self._plan.pipeline if is_waiting else 0.1)
        if is_waiting or self._happens(0.1):
            cluster.do("wait", self._leader)
        if len(cluster.sent) == sent_before and not self._has_clients:
            self._has_clients = True
            return self._prompt()
        self._push(self._links.take_new())
        return len(cluster.sent) > sent_before

    def _push(self, messages: list[MessageID]) -> None:
        """Put one node's new messages on the stack."""
        bundles: dict[str, Bundle] = {}
        for id in messages:
            bundles.setdefault(id.recipient, []).append(id)
        stack = self._stacks[self._leader]
        is_broadcast = len(bundles) > 1 and messages[0].sender == self._leader
        if is_broadcast and messages[-1].kind not in self._phases:
            self._phases.append(messages[-1].kind)
            if self._happens(self._plan.regroup):
                self._regroup()
        stack += [bundle for name, bundle in bundles.items() if name not in self._group]
        stack += [bundles[name] for name in reversed(self._group) if name in bundles]
        if is_broadcast:
            # Replies to an earlier broadcast of this kind are most confusing right now.
            for id in self._replies.get((self._leader, messages[-1].kind), [])[-4:]:
                is_late = id in self._cluster.in_flight
                if self._happens(self._plan.delay if is_late else self._plan.duplicate):
                    stack.append([id])

    def _pop_bundle(self, stack: list[Bundle]) -> Bundle | None:
        """Remove the newest bundle that can reach its recipient."""
        if self._happens(self._plan.disorder):
            self._random.shuffle(stack)
        for index in reversed(range(len(stack))):
            id = stack[index][0]
            is_to_leader = id.recipient == self._leader and id.sender != self._leader
            if id.recipient in self._group or is_to_leader:
                return stack.pop(index)
        return None

    def _deliver_bundle(self, bundle: Bundle) -> None:
        for id in bundle[:_MAX_ATTEMPT_STEPS]:
            if not self._happens(self._plan.loss):
                self._deliver(id)
            if self._happens(self._plan.duplicate / 3):
                self._deliver(id)
        last = bundle[-1]
        new = self._links.take_new()
        if new:
            phases_before = len(self._phases)
            self._push(new)
            replies = self._replies.setdefault((last.sender, last.kind), [])
            replies += [id for id in new if id.recipient == last.sender]
            is_second_phase = phases_before == 1 and len(self._phases) == 2
            if is_second_phase and self._has_clients and self._pipelines:
                self._request(self._leader)
        if self._happens(self._plan.crash / 20):
            self._reboot(last.recipient)
        if new := self._links.take_new():
            self._push(new)

    def _deliver(self, id: MessageID) -> None:
        """Deliver a message, unless that takes a fault of a later stage."""
        cluster = self._cluster
        if id in self._lost:
            return
        slots = len(cluster.first_decisions)
        self._links.deliver(id)
        if len(cluster.first_decisions) > slots:
            self._avoided = id.recipient
            if self._happens(self._plan.avoid):
                causes = id.cause, cluster.steps[-1].id
                self._lost.update(other for other in cluster.in_flight if other.cause in causes)

    def _reboot(self, name: str) -> None:
        """Crash and restart a node. A longer outage looks like lost messages to the others."""
        self._cluster.do("crash", name)
        self._cluster.do("restart", name)
