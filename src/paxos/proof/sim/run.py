"""One simulated run, which executes a seed's plan on a cluster as virtual time advances.

A run changes the cluster only through primitive scenario commands, and records each of them.
Playing `Run.commands` on a new cluster therefore produces the same events. All times are whole
microseconds, so that they print briefly and exactly.

Single-decree clusters and logs share this loop. `Application` and `LogWorkload` add the parts that
differ.
"""

import math
from collections.abc import Callable, Sequence
from typing import Any, Protocol

from paxos._engine.events import Restore
from paxos.durable.errors import CorruptError
from paxos.errors import MisuseError
from paxos.proof.scenario import commands, trace
from paxos.proof.scenario.commands import Instruction
from paxos.proof.scenario.trace import AnyEnvelope, TraceEvent
from paxos.proof.sim.checked_cluster import CheckedStage
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.faults import CRASHES, FAILURES, Fault
from paxos.proof.sim.log.commands import SetHandles, SetSpace, StopNode
from paxos.proof.sim.log.plan import LogPlan
from paxos.proof.sim.plan import Injection, Outage, Plan, between, rng_for
from paxos.proof.sim.process import SimulatedProcess
from paxos.proof.sim.timeline import Action, Timeline
from paxos.store._disk_tasks import FinishSnapshot, InstallFetched


class Driver(Protocol):
    """The workload of a run: its clients and, for a log, an administrator."""

    @property
    def observers(self) -> Sequence[object]:
        """The objects that receive the run's events: see `paxos.proof.sim.checked_cluster`."""
        ...

    def begin(self) -> tuple[Action, ...]:
        """Schedule the first actions. Return the actions to cancel when the faults end."""
        ...

    def transmit(self, envelope: AnyEnvelope) -> None:
        """Put a message to another node on the network."""
        ...

    def write_time(self, began: trace.SaveBegan | trace.JobBegan) -> float:
        """Return the seconds that a disk needs for the bytes of this work, besides its sync."""
        ...

    def arrival(self, envelope: AnyEnvelope) -> Instruction | None:
        """Return the command to perform when a message arrives at a running node."""
        ...

    def may_lose(self, node_id: str) -> bool:
        """Whether quorums would remain if this node lost its disk."""
        ...


MAX_EFFECTS = 200_000
"""The maximum number of effects in a run. The longest of 4,000 single-decree runs had 8,588."""

LATE = (0.0, 0.0, 0.0002, 0.002)
"""The possible delays, in seconds, until a node is notified that its disk work is complete."""

BETWEEN_INTERRUPTS = (math.inf, math.inf, 500, 50)
"""How often an input interrupts a node's I/O: once in this many effects. Each run picks one."""


class Run:
    """The simulation of one seed, which stops at the first invariant violation."""

    stage: CheckedStage

    def __init__(self, plan: Plan | LogPlan) -> None:
        self.plan = plan
        rng = rng_for(plan.seed, "network")
        self.time = Timeline(rng, self._is_over, self.deliver, self.tick, self.end_work)
        self.verdicts = Verdicts()
        self.took: dict[str, float] = {}
        """The time to reach each liveness goal after the last fault, in election timeouts."""

        self.commands: list[Instruction] = []
        """All commands, in order."""

        self.messages = 0
        """The number of messages sent so far."""

        self.rotten: set[str] = set()
        """Nodes whose disk has bit rot, which may or may not affect live data."""

        self.lost: set[str] = set()
        """Nodes that are permanently down."""

        self._stopping: set[str] = set()
        """Nodes that were asked to shut down cleanly."""

        self._fault_actions: tuple[Action, ...] = ()
        """The kinds of scheduled actions that `heal` cancels."""

        self._faults_at_effects: list[Injection] = []
        """The pending faults that are triggered by the number of effects, instead of the time."""

        # An interrupt is a crash, a tick or a message that comes between two effects of a node.
        # The interval and `_next_interrupt` are measured in effects.
        self._rng = rng_for(plan.seed, "interrupts")
        self._interrupt_interval = self._rng.choice(BETWEEN_INTERRUPTS)
        self._next_interrupt = 0.0
        self._began = 0, 0
        """The index of the current command, and the effect count when it started."""

        self._driver: Driver  # set by `begin`

    def begin(self, driver: Driver, listen: Callable[[TraceEvent], object] | None = None) -> None:
        """Start all nodes, and schedule the faults and the workload.

        `listen` receives every event.
        """
        self._driver = driver
        cluster = self.plan.cluster
        self.stage = CheckedStage(cluster, self.verdicts, *driver.observers, self, listen=listen)
        for period in self.plan.periods:
            self.time.put(period.at, self.time.begin_period, period)
        own_actions = (self.inject, self.restart, self.time.free, self._regain_handles)
        driver_actions = driver.begin()
        # These are the scheduled actions that `heal` cancels.
        self._fault_actions = (*own_actions, *driver_actions)
        for node_id in cluster.node_ids:
            self.do(node_id, commands.Hang(node_id))  # the timeline decides when persists end
        for planned in self.plan.injections:
            if planned.at is not None:
                self.time.put(planned.at, self.inject, planned)
        # The other faults are triggered by the number of effects, and not by the time.
        effect_triggered = [
            planned for planned in reversed(self.plan.injections) if planned.at is None
        ]
        self._faults_at_effects = sorted(effect_triggered, key=lambda planned: planned.effect)
        for node_id in cluster.node_ids:
            self._wake(node_id)
        # A server calls `ring` between two effects, when the alarm goes off.
        self.stage.around.ring = self._interrupt
        self._set_alarm()

    def _is_over(self) -> bool:
        if self.stage.effects > MAX_EFFECTS:
            self.verdicts.report("talk-ends", f"the run exceeds {MAX_EFFECTS} effects")
        return bool(self.verdicts.broken)

    def heal(self, down: Sequence[str] = ()) -> None:
        """End all faults, and restart all nodes except those in `down`."""
        self._faults_at_effects.clear()
        self.time.calm(self._fault_actions)
        for node_id, server in self.stage.servers.items():
            self.time.schedules[node_id].paused_until = 0.0
            self.time.free(node_id)  # resume a hung disk
            if server.disk.capacity is not None:
                self.do(node_id, SetSpace(node_id))
            if server.disk.refused is not None:  # the node is out of file handles
                self._regain_handles(node_id)
            if server.clock.rate != 1.0:  # the liveness limits allow for a drift of 10%
                self._set_clock(node_id, round(self.time.rng.uniform(0.9, 1.1), 3))
        for node_id, server in self.stage.servers.items():
            disk = server.disk
            # `taken_by_a_write` is set if the disk makes short writes.
            is_disk_faulty = disk.fault is not None or disk.taken_by_a_write is not None
            if is_disk_faulty or server.has_failed or node_id in self._stopping | self.lost:
                self.crash(node_id)
            if node_id not in down:
                self.restart(node_id)

    def within(self, what: str, windows: float, done: Callable[[], bool]) -> bool:
        """Run for up to `windows` election timeouts, and return whether `done()` became true.

        The elapsed time is recorded in `took[what]`.
        """
        began = self.time.now
        window = self.plan.cluster.timing.window
        is_done = self.time.run_until(began + windows * window, done)
        if is_done:
            self.took[what] = (self.time.now - began) / window
        return is_done

    def inject_permanent(self, node_id: str, what: Outage) -> None:
        """Inject a fault that lasts for the rest of the run."""
        if what is Outage.DOWN:
            self.crash(node_id)
        elif what is Outage.HUNG:
            self.time.schedules[node_id].hangs = True
        else:
            links = between([node_id], [other for other in self.stage.servers if other != node_id])
            end = {Outage.MUTE: 0, Outage.DEAF: 1}.get(what)
            cut = [link for link in links if end is None or link[end] == node_id]
            self.time.network.cut(cut, None)

    def process(self, node_id: str) -> SimulatedProcess | None:
        """Return the node's process, or None if it is down or only finishing its disk work."""
        process = self.stage.servers[node_id].process
        return None if process is None or process.is_closed else process

    def node(self, node_id: str) -> Any:
        """Return the state of a node, or None if it is down."""
        process = self.process(node_id)
        return None if process is None else process.machine.node

    def put_for(self, node_id: str, seconds: float, action: Action, *args: Any) -> None:
        """Schedule an action after a delay. It is canceled if the node's process exits first."""
        starts = self.time.schedules[node_id].starts
        self.time.put_in(seconds, self._run_if_same_process, node_id, starts, action, *args)

    def _run_if_same_process(self, node_id: str, starts: int, action: Action, *args: Any) -> None:
        is_same = starts == self.time.schedules[node_id].starts
        if is_same and not self.time.waits(
            node_id, self._run_if_same_process, node_id, starts, action, *args
        ):
            action(*args)

    # Events.

    def on_left(self, left: trace.Left) -> None:
        envelope = left.envelope
        self.messages += 1
        if envelope.sender.node_id != envelope.recipient:
            self._driver.transmit(envelope)
        elif self.stage.nodes.carries_own:  # lost only if the process crashes
            self.put_for(envelope.recipient, 0.0, self.deliver, envelope)

    def on_work_began(self, began: trace.SaveBegan | trace.JobBegan) -> None:
        if isinstance(began, trace.JobBegan) and isinstance(began.job, Restore):
            self.put_for(began.node_id, self.time.draw_sync(), self._report_work, began.node_id)
        else:
            self.time.begin_work(began.node_id, self._driver.write_time(began))

    def on_restarted(self, restarted: trace.Restarted) -> None:
        self.time.schedules[restarted.node_id].invalidate()
        self._stopping.discard(restarted.node_id)

    def on_stayed_down(self, stayed: trace.StayedDown | trace.Ended) -> None:
        if stayed.node_id in self.rotten:
            self.time.happened[Fault.ROT] += 1
            if isinstance(stayed.error, CorruptError):
                self.lost.add(stayed.node_id)

    # Scheduled actions.

    def deliver(self, envelope: AnyEnvelope) -> None:
        """Deliver a message, if its recipient is up."""
        if self.process(envelope.recipient) and (command := self._driver.arrival(envelope)):
            self.do(envelope.recipient, command)

    def tick(self, node_id: str) -> None:
        """Let a node check its timers, if it is up."""
        if self.process(node_id) is not None:
            self.do(node_id, commands.TickNode(node_id))

    def end_work(self, node_id: str) -> None:
        """Complete a node's current disk work. The node may be notified after a delay."""
        process = self.stage.servers[node_id].process
        if process is None or not process.works:
            return
        late = self.time.rng.choice(LATE)
        if late or process.unreported:
            self.do(node_id, commands.Finish(node_id))
            self.put_for(node_id, late, self._report_work, node_id)
        else:
            self.do(node_id, commands.Persist(node_id))

    def _report_work(self, node_id: str) -> None:
        process = self.process(node_id)
        if process is not None and process.unreported:
            self.do(node_id, commands.Persist(node_id))

    # Faults.

    def _pop_due_fault(self, node_id: str, *faults: Fault) -> Injection | None:
        """Remove and return the next fault that is due by effect count and applies to this node.

        If `faults` is not empty, only those kinds are considered.
        """
        for planned in self._faults_at_effects:
            if planned.effect > self.stage.effects:
                break
            if (not faults or planned.fault in faults) and self._can_inject(planned, node_id):
                self._faults_at_effects.remove(planned)
                return planned
        return None

    # Interrupts between effects.

    def _set_alarm(self) -> None:
        effects = self.stage.effects
        if self._next_interrupt <= effects:
            self._next_interrupt = effects + self._interrupt_interval * self._rng.uniform(0.1, 1.9)
        later = [planned.effect for planned in self._faults_at_effects if planned.effect > effects]
        self.stage.around.alarm = min([self._next_interrupt, *later])

    def _interrupt(self, node_id: str) -> None:
        """Interrupt a node between two effects with a crash, a tick or an incoming message."""
        around = self.stage.around
        around.alarm = math.inf
        planned = self._pop_due_fault(node_id, *CRASHES)
        if planned is not None:
            self._do_amid(commands.Crash(node_id, planned.ending, step=planned.step))
            self.time.happened[planned.fault] += 1
            self.time.put_in(planned.lasts, self.restart, node_id)
        elif around.effects >= self._next_interrupt and self.process(node_id) is not None:
            envelope = self.time.take_arrival(node_id)
            arrival = None if envelope is None else self._driver.arrival(envelope)
            self._do_amid(arrival or commands.TickNode(node_id))
        self._set_alarm()

    def _do_amid(self, command: Instruction) -> None:
        """Perform a command in the middle of the current one, and record it as an `amid`."""
        place, effects = self._began
        self.commands.insert(place, commands.Amid(self.stage.effects - effects, command))
        self._began = place + 1, effects
        self.stage.perform(command)

    def _can_inject(self, planned: Injection, node_id: str) -> bool:
        """Whether a fault is possible now. For example, a torn write needs unsynced data."""
        server = self.stage.servers[node_id]
        if planned.amid_a_job:
            works = [] if server.process is None else list(server.process.works)[:1]
            return any(isinstance(work, FinishSnapshot | InstallFetched) for work in works)
        if planned.fault is Fault.TEAR:
            return server.can_be_torn
        return server.is_saving if planned.fault in FAILURES else server.is_up

    def inject(self, planned: Injection, at_node: str | None = None) -> None:
        """Inject a fault at its planned node, or at `at_node` if an effect triggered it."""
        node_id = planned.node if at_node is None else at_node
        if planned.at_leader:
            node_id = self.stage.leaders.newest or node_id
        fault = planned.fault
        ends_at = round(self.time.now + planned.lasts, 6)
        schedule = self.time.schedules[node_id]
        if fault is Fault.PAUSE:
            schedule.paused_until = max(schedule.paused_until, ends_at)
        elif fault is Fault.HANG:
            schedule.hangs = True
            self.time.put(ends_at, self.time.free, node_id)  # `free` resumes the hung disk
        elif fault is Fault.NO_HANDLES:  # the process runs out of file handles
            self.do(node_id, SetHandles(node_id, "none"))
            self.time.put(ends_at, self._regain_handles, node_id)
        elif fault is Fault.DRIFT:
            self._set_clock(node_id, planned.rate)
            self.time.happened[fault] += 1
        elif fault is Fault.JUMP:
            clock = self.stage.servers[node_id].clock
            # Add the jump to the clock's current offset from the simulated time.
            ahead = clock.reading(self.time.now) - self.time.now + planned.ahead
            self._set_clock(node_id, clock.rate, round(ahead, 6))
            self.time.happened[fault] += 1
        elif fault in (Fault.ROT, Fault.WIPE):
            self._damage_disk(node_id, planned)
        else:
            self._end(node_id, planned)
            self.time.put(ends_at, self.restart, node_id)

    def _end(self, node_id: str, planned: Injection) -> None:
        """Inject a fault after which the process must restart."""
        fault = planned.fault
        server = self.stage.servers[node_id]
        if fault in FAILURES:  # disk errors that make a persist fail
            self.time.count(fault, had_effect=server.is_saving)
            self.do(node_id, commands.Fail(node_id, fault.label))
        elif fault is Fault.OPENING:  # crash the node, then crash it again during startup
            self.crash(node_id)
            if node_id not in self.rotten:  # a corrupt store fails to open before any write
                self.do(node_id, commands.Crash(node_id, planned.ending, opening=planned.write))
                self.time.happened[fault] += 1
        elif fault is Fault.STOP:
            if self.process(node_id) is not None:
                self._stopping.add(node_id)
                self.do(node_id, StopNode(node_id))
                self.time.happened[fault] += 1
        else:
            self.crash(node_id, fault, planned.ending, planned.step)

    def _damage_disk(self, node_id: str, planned: Injection) -> None:
        """Crash a node, so that it cannot overwrite the damage, and then damage its disk."""
        disk = self.stage.servers[node_id].disk
        has_never_synced = disk.newest is None  # which happens with a mutant
        # `may_lose` tells whether quorums would remain without this node's disk.
        if has_never_synced or node_id in self.lost or not self._driver.may_lose(node_id):
            return
        self.crash(node_id, ending=commands.Ending.KILL_UNWRITTEN)
        if planned.fault is Fault.WIPE:
            self.do(node_id, commands.Wipe(node_id))
            self.lost.add(node_id)
            self.time.happened[Fault.WIPE] += 1
            return
        try:
            nth_sector = planned.step or 0  # for bit rot, `step` selects the sector
            self.do(node_id, commands.Rot(node_id, nth_sector))
        except MisuseError:  # a crash discarded the data that was synced last
            self.commands.pop()  # `do` has already recorded the impossible command
        else:
            self.rotten.add(node_id)
        self.time.put(self.time.now, self.restart, node_id)

    def _regain_handles(self, node_id: str) -> None:
        """Let a node open files again, and restart it if the lack of file handles stopped it."""
        disk = self.stage.servers[node_id].disk
        self.time.count(Fault.NO_HANDLES, had_effect=bool(disk.refused))
        self.do(node_id, SetHandles(node_id, "enough"))
        self.restart(node_id)

    def _set_clock(self, node_id: str, rate: float, ahead: float | None = None) -> None:
        self.time.schedules[node_id].tick_for = None
        self.do(node_id, commands.SetClock(node_id, rate, ahead))

    def crash(
        self,
        node_id: str,
        fault: Fault | None = None,
        ending: commands.Ending = commands.Ending.KILL_WRITTEN,
        step: int | None = None,
    ) -> None:
        """Kill a node's process if it has one, and cut the power if `ending` says so.

        `fault` is the kind of fault to count in the run's statistics, if any. `step` is the last
        step of the current disk work that completes before the crash.
        """
        server = self.stage.servers[node_id]
        if ending is commands.Ending.POWER_TORN and not server.can_be_torn:
            # Nothing is unsynced, so this becomes a plain power cut.
            fault = Fault.POWER
            ending = commands.Ending.POWER_OLD
        if server.is_up or ending.is_power_cut:
            self.do(node_id, commands.Crash(node_id, ending, step=step))
            if fault is not None:
                self.time.happened[fault] += 1

    def restart(self, node_id: str) -> None:
        """Restart a node, unless it is permanently down. If it is still stopping, retry later."""
        server = self.stage.servers[node_id]
        if node_id in self.lost or self.time.waits(node_id, self.restart, node_id):
            return
        if node_id in self._stopping and server.is_up:
            self.time.put_in(0.1, self.restart, node_id)
        elif not server.is_up:
            self.do(node_id, commands.Restart(node_id))
            if server.process is None and node_id not in self.rotten:
                self.do(node_id, commands.Restart(node_id))  # retry after a one-time disk error

    # Commands on the stage.

    def do(self, node_id: str, command: Instruction) -> None:
        """Perform and record a command for this node, at the current time."""
        if self.time.now > self.stage.now:
            self.commands.append(commands.At(self.time.now))
            self.stage.perform(self.commands[-1])
        self._began = len(self.commands), self.stage.effects
        self.commands.append(command)
        self.stage.perform(command)
        self._wake(node_id)
        planned = self._pop_due_fault(node_id)
        if planned is not None:
            self.inject(planned, node_id)

    def _wake(self, node_id: str) -> None:
        process = self.process(node_id)
        deadline = None if process is None else process.machine.deadline
        self.time.wake(node_id, self.stage.servers[node_id].clock, deadline)
