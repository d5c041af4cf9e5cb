"""The event queue of a run, which schedules message arrivals, disk completions and ticks.

All times are whole microseconds, so that they print briefly and exactly.
"""

import heapq
import math
import random
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, TypeAlias, cast

from paxos.proof.scenario.commands import Link
from paxos.proof.scenario.trace import AnyEnvelope
from paxos.proof.sim.clock import Clock
from paxos.proof.sim.faults import Fault
from paxos.proof.sim.plan import CALM, Conditions, Period

Action: TypeAlias = Callable[..., None]
Entry: TypeAlias = tuple[float, int, Action, tuple[Any, ...]]
"""An entry of the event queue: time, tiebreaker, action and arguments."""

RETRANSMISSION_TIMEOUT = 0.2
"""The seconds until TCP resends a lost packet: the minimum on Linux."""


@dataclass(slots=True)
class Schedule:
    """The scheduling state of one node's process."""

    starts: int = 0
    """A counter of process starts and exits. Actions scheduled at an earlier count are ignored."""

    tick: int = 0
    """The number of the most recently scheduled tick. Earlier ticks are ignored."""

    tick_for: float | None = None
    """The deadline of the most recently scheduled tick, on the node's own clock."""

    paused_until: float = 0.0
    hangs: bool = False
    is_held: bool = False
    """Whether a disk completion is being held back by a hang."""

    def invalidate(self) -> None:
        """Invalidate the scheduled actions, because a process has started or exited."""
        self.starts += 1
        self.is_held = False


@dataclass(eq=False)
class Timeline:
    """The virtual clock and the event queue of one run. It starts at 0 with a healthy network."""

    rng: random.Random
    """The random generator for all delays."""

    _is_over: Callable[[], bool]
    _deliver: Callable[[AnyEnvelope], None]
    _tick_node: Callable[[str], None]
    _end_work_of: Callable[[str], None]
    """These callbacks test for the end, deliver a message, tick a node, and complete disk work."""

    def __post_init__(self) -> None:
        self.now = 0.0
        self.happened: Counter[Fault] = Counter()
        """How many faults of each kind occurred."""

        self.changes = 0
        """Incremented by every event that could make the `done` predicate of `run_until` true."""

        self.tick_delay = 0.0
        """The longest that a node with work left over waits for its next tick, in seconds."""

        self.network = Network(self.rng, self.happened)
        self.schedules: defaultdict[str, Schedule] = defaultdict(Schedule)
        self._queue: list[Entry] = []
        self._serial = 0
        self._is_calm = False

    def run_until(self, until: float, done: Callable[[], bool] = lambda: False) -> bool:
        """Run until time `until` or until `done()` is true, and return whether it became true.

        `done` is evaluated at the start, and then whenever `changes` is incremented.
        """
        queue = self._queue
        changes_seen = -1  # differs from any count, so that `done` is evaluated at the start
        while not self._is_over():
            if changes_seen != self.changes:
                changes_seen = self.changes
                if done():
                    return True
            if not queue or queue[0][0] > until:  # the time of the earliest event
                break
            self.now, _, action, args = heapq.heappop(queue)
            action(*args)
        if not self._is_over():
            self.now = max(self.now, until)
        return False

    def put(self, at: float, action: Action, *args: Any, first: bool = False) -> None:
        """Schedule an action at time `at`. With `first`, it precedes others at the same time."""
        self._serial += 1
        heapq.heappush(self._queue, (at, -self._serial if first else self._serial, action, args))

    def put_in(self, seconds: float, action: Action, *args: Any) -> None:
        """Schedule an action after a delay."""
        self.put(round(self.now + seconds, 6), action, *args)

    def calm(self, fault_actions: Sequence[Action]) -> None:
        """End all transient faults, and cancel all scheduled `fault_actions`.

        Each message in flight either arrives promptly or is lost.
        """
        self._is_calm = True
        self.tick_delay = 0.0
        self.network.set_conditions(CALM)  # low latency, and no faults
        self.network.latest.clear()  # new messages may overtake those in flight
        # Empty the queue, and put back only the events that should still happen.
        scheduled = sorted(self._queue)
        self._queue[:] = []
        pause_ends = {schedule.paused_until for schedule in self.schedules.values()}
        for planned_at, _, action, args in scheduled:
            at = self.now if planned_at in pause_ends else planned_at  # pauses end at once
            if action == self.arrive:
                if self.rng.random() < 0.5:
                    self.put_in(self.rng.uniform(*CALM.latency), action, *args)
            elif action == self._end_work:  # disk work no longer takes long
                prompt_end = round(self.now + self.rng.uniform(*CALM.sync), 6)
                self.put(min(at, prompt_end), action, *args)
            elif action != self.begin_period and action not in fault_actions:
                self.put(at, action, *args)

    # The network.

    def begin_period(self, period: Period) -> None:
        """Switch to the conditions of a new period."""
        self.network.set_conditions(period.conditions)
        self.network.cut(period.links, period.cut)

    def leave(self, envelope: AnyEnvelope) -> None:
        """Schedule the arrival of a message that is sent to another node."""
        for at in self.network.arrivals(envelope, self.now):
            self.put(at, self.arrive, envelope)

    def arrive(self, envelope: AnyEnvelope) -> None:
        """Deliver a message, unless its link is cut."""
        waits = self.waits(envelope.recipient, self.arrive, envelope)
        if not waits and self.network.carries(envelope):
            self._deliver(envelope)

    def take_arrival(self, recipient: str) -> AnyEnvelope | None:
        """Remove the next message in flight to this node. Return it unless its link is cut."""
        arrive = self.arrive  # bound once, because the queue may be long
        coming = [e for e in self._queue if e[2] == arrive and e[3][0].recipient == recipient]
        if not coming:
            return None
        self._queue.remove(min(coming))
        heapq.heapify(self._queue)
        envelope: AnyEnvelope = min(coming)[3][0]
        return envelope if self.network.carries(envelope) else None

    # Processes.

    def waits(self, node_id: str, action: Action, *args: Any) -> bool:
        """If the node is paused, postpone the action until it resumes and return True."""
        paused_until = self.schedules[node_id].paused_until
        if self.now >= paused_until:
            return False
        self.happened[Fault.PAUSE] += 1
        self.put(paused_until, action, *args)
        return True

    def wake(self, node_id: str, clock: Clock, deadline: float | None) -> None:
        """Schedule the node's next tick."""
        schedule = self.schedules[node_id]
        if deadline == schedule.tick_for:
            return
        schedule.tick_for = deadline
        schedule.tick += 1
        if deadline is not None and deadline < math.inf:
            at = round(clock.instant_of(deadline, self.now), 6)
            while clock.reading(at) < deadline:
                at = round(at + 1e-6, 6)
            if self.tick_delay and at == self.now:
                at = self._next_turn()
            self.put(at, self._tick, node_id, schedule.tick)

    def _next_turn(self) -> float:
        """Return the next multiple of `tick_delay`, which further inputs do not postpone."""
        turns = math.floor(round(self.now / self.tick_delay, 6)) + 1
        return round(turns * self.tick_delay, 6)

    def _tick(self, node_id: str, tick: int) -> None:
        schedule = self.schedules[node_id]
        if tick == schedule.tick and not self.waits(node_id, self._tick, node_id, tick):
            schedule.tick_for = None
            self._tick_node(node_id)

    # Disks.

    def draw_sync(self) -> float:
        """Return a random duration for one save or job, in seconds."""
        low, high = self.network.conditions.sync
        if low > CALM.sync[1]:
            self.happened[Fault.SLOW] += 1
        return self.rng.uniform(low, high)

    def begin_work(self, node_id: str, write_time: float = 0.0) -> None:
        """Schedule the completion of a node's current disk work: its writes, and then a sync."""
        seconds = write_time + self.draw_sync()
        self.put_in(seconds, self._end_work, node_id, self.schedules[node_id].starts)

    def _end_work(self, node_id: str, starts: int) -> None:
        schedule = self.schedules[node_id]
        if starts != schedule.starts:
            return
        if schedule.hangs:
            schedule.is_held = True
            self.count(Fault.HANG, had_effect=not self._is_calm)
        elif not self.waits(node_id, self._end_work, node_id, starts):
            self._end_work_of(node_id)

    def count(self, fault: Fault, *, had_effect: bool) -> None:
        """Count an injected fault. One without an effect is listed, but adds nothing."""
        self.happened[fault] += 1 if had_effect else 0

    def free(self, node_id: str) -> None:
        """Let a node's hung disk resume."""
        schedule = self.schedules[node_id]
        schedule.hangs = False
        if schedule.is_held:
            schedule.is_held = False
            self.put(self.now, self._end_work, node_id, schedule.starts)


class Network:
    """Decides when each message arrives. A message is lost if its link is cut at that time."""

    def __init__(self, rng: random.Random, happened: Counter[Fault]) -> None:
        """Start without faults. Each injected fault is counted in `happened`."""
        self.conditions = CALM
        self._rng = rng
        self._happened = happened
        self.partitioned: set[Link] = set()
        """Links that stay cut across periods, until they are removed from this set."""

        self._cuts: dict[Link, list[Fault | None]] = {}
        self.latest: dict[Link, float] = {}
        """The latest arrival time on each link."""

    def arrivals(self, envelope: AnyEnvelope, now: float) -> list[float]:
        """Return a message's arrival times: none if it is lost, and two if it is duplicated."""
        conditions = self.conditions
        rng = self._rng
        message_type = type(cast("object", envelope.message))
        link = (envelope.sender.node_id, envelope.recipient)
        loss_probability = max(
            conditions.loss.get(message_type, 0.0), conditions.bad_links.get(link, 0.0)
        )
        is_duplicated = conditions.repeats and rng.random() < conditions.repeats
        copies = 2 if is_duplicated else 1
        arrivals: list[float] = []
        for _ in range(copies):
            if loss_probability and rng.random() < loss_probability:
                self._happened[Fault.LOSS] += 1
            else:
                delay_probability = conditions.late.get(message_type, 0.0)
                arrivals.append(self._arrival(link, now, delay_probability))
        if len(arrivals) > 1:
            self._happened[Fault.REPEAT] += 1
        return arrivals

    def _arrival(self, link: Link, now: float, late: float) -> float:
        """Draw one arrival time. `late` is the probability of a long extra delay."""
        conditions = self.conditions
        rng = self._rng
        low, high = conditions.latency
        at: float = now + low * (high / low) ** rng.random()  # log-uniform
        latest_arrival = self.latest.get(link, 0.0)
        if conditions.in_order:
            at = max(at, latest_arrival)
        elif at < latest_arrival:
            self._happened[Fault.REORDER] += 1
        self.latest[link] = max(at, latest_arrival)
        if late and rng.random() < late:
            # A delayed message does not hold up later ones, as if it took another route.
            at += rng.uniform(*conditions.delay)
            self._happened[Fault.LATE] += 1
        return round(at, 6)

    def stream_latency(self, link: Link) -> float:
        """Return the latency of one write to a TCP connection, which retransmits lost packets."""
        low, high = self.conditions.latency
        latency: float = low * (high / low) ** self._rng.random()
        loss = max([self.conditions.bad_links.get(link, 0.0), *self.conditions.loss.values()])
        if loss and self._rng.random() < loss:
            self._happened[Fault.LOSS] += 1
            latency += RETRANSMISSION_TIMEOUT
        return latency

    def carries(self, envelope: AnyEnvelope) -> bool:
        """Whether a message that arrives now gets through."""
        return self.is_intact((envelope.sender.node_id, envelope.recipient))

    def is_intact(self, link: Link) -> bool:
        """Whether a link is not cut. If it is, that fault counts as having happened."""
        for fault in filter(None, self._cuts.get(link, ())):
            self._happened[fault] += 1
        return link not in self._cuts and link not in self.partitioned

    def set_conditions(self, conditions: Conditions) -> None:
        """Change the conditions, and restore all links."""
        self.conditions = conditions
        self._cuts.clear()

    def cut(self, links: Iterable[Link], fault: Fault | None) -> None:
        """Cut these links because of `fault`. Several faults may cut the same link."""
        for link in links:
            self._cuts.setdefault(link, []).append(fault)
