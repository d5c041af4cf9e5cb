"""The simulated cluster, `Stage`, in which nothing happens without a command.

It runs the production machines, services, stores and `perform` (see `server`). Any message that was
sent can be delivered any number of times, or never. Time advances only on command. Commands come
from a scenario file or from the simulator, and every event is reported to a callback.
"""

import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, get_args

from msgspec.structs import replace

from paxos import machine, service
from paxos._engine import events as outbox
from paxos.errors import FaultError, MisuseError
from paxos.proof.scenario import abstract_time, commands, trace
from paxos.proof.scenario.commands import Ending, Instruction, OfLink, OfNode
from paxos.proof.scenario.trace import TraceEvent
from paxos.proof.sim._code_jobs import UserJob
from paxos.proof.sim.log import commands as of_a_log
from paxos.proof.sim.process import SimulatedProcess
from paxos.proof.sim.server import Nodes, Server, Surroundings

KINDS: tuple[type[Instruction], ...] = (*get_args(commands.Command), *get_args(of_a_log.OfALog))


class Stage:
    """An in-memory cluster that executes scenario commands. All nodes start at time 0."""

    def __init__(self, nodes: Nodes, watch: Callable[[TraceEvent], object]) -> None:
        """Start every node. `watch` receives all events from then on.

        With `time=abstract`, the clock never advances, and only the `timer` command fires timers.
        """
        self.nodes = nodes
        self.cluster = nodes.cluster
        self._watch = watch
        self.around = Surroundings(nodes, self.cluster.breakage.perform, watch)
        """What all servers share, such as the count of effects (inputs and I/O operations)."""

        self._due: list[tuple[int, Instruction]] = []
        """The commands that `amid` has postponed, with the effect count at which each is due."""

        self._handlers: dict[type, Callable[[Any], None]] = {}
        # Each command is performed by the method that is named after its first word.
        for command_class in KINDS:
            # `form` is the command's syntax, such as "crash NODE ...".
            verb = command_class.form.split()[0].replace("-", "_")
            self._handlers[command_class] = getattr(self, f"_{verb}")
        self.servers: dict[str, Server] = {}
        for node_id in self.cluster.node_ids:
            self.servers[node_id] = Server(self.cluster.identity(node_id), self.around)
        for server in self.servers.values():
            server.open()
            server.start()

    @property
    def now(self) -> float:
        """The simulated time, in seconds."""
        return self.around.now

    @property
    def effects(self) -> int:
        """The number of effects (inputs and I/O operations) so far."""
        return self.around.effects

    def known(self, node_id: str) -> Server:
        """Return the server with this node ID. Raises `MisuseError` if there is none."""
        if node_id not in self.servers:
            raise MisuseError(f"there is no node {node_id}: use one of {', '.join(self.servers)}")
        return self.servers[node_id]

    def perform(self, command: Instruction) -> None:
        """Perform a command. If it is impossible now, raise `MisuseError` and change nothing."""
        self._handlers[type(command)](command)

    # Each command is handled by the method named after its keyword.

    def _begin(self, command: OfNode | OfLink) -> Server:
        """Emit the `Commanded` event, and return the server that the command addresses."""
        server = self.known(command.node_id)
        self._watch(trace.Commanded(command))
        return server

    def _up(self, node_id: str) -> tuple[Server, SimulatedProcess]:
        server = self.known(node_id)
        if server.process is None or server.process.is_closed:
            raise MisuseError(f"{node_id} is down ({server.why_down}): restart it first")
        return server, server.process

    def _amid(self, command: commands.Amid) -> None:
        self._due.append((self.effects + command.effects, command.command))
        self._due.sort(key=lambda due: due[0])
        self.around.alarm = self._due[0][0]
        self.around.ring = self._interrupt

    def _interrupt(self, _: str) -> None:
        """Perform the `amid` commands that are due, interrupting the current command."""
        while self._due and self._due[0][0] <= self.effects:
            with suppress(MisuseError):  # the command is no longer possible
                self.perform(self._due.pop(0)[1])
        self.around.alarm = self._due[0][0] if self._due else math.inf

    # Inputs to a node.

    def _propose(self, command: commands.ProposeValue) -> None:
        self._up(command.node_id)
        server = self._begin(command)
        self._watch(trace.Asked(command.node_id, command.value))
        server.feed((machine.Propose(command.value),))

    def _deliver(self, command: commands.Deliver | of_a_log.Arrive) -> None:
        envelope = self.nodes.find(command)
        server, process = self._up(envelope.recipient)
        self._watch(trace.Commanded(command))
        server.feed(self.nodes.inputs(server, process, envelope))

    _arrive = _deliver

    def _tick(self, command: commands.TickNode) -> None:
        self._up(command.node_id)
        self._begin(command).tick()

    def _timeout(self, command: commands.Timeout) -> None:
        self._require_real_time("use timer NODE NAME")
        _, process = self._up(command.node_id)
        deadline = process.machine.deadline
        if deadline is None or deadline == math.inf:
            raise MisuseError(f"{command.node_id} has no timer set: use tick or deliver instead")
        server = self._begin(command)
        server.clock.set(self.now, reading=max(deadline, server.now()))
        server.tick()

    def _timer(self, command: commands.Timer) -> None:
        if not self.cluster.abstract_time:
            raise MisuseError("timer needs time=abstract: use timeout NODE, or at and then tick")
        server, process = self._up(command.node_id)
        fired = abstract_time.fire(process.machine, command)
        self._begin(command)
        process.machine = fired
        server.tick()

    def _ask(self, command: of_a_log.CallNode) -> None:
        """Pass a client call to a node. While its disk hangs, calls are batched until a tick."""
        server, process = self._up(command.node_id)
        self._begin(command)
        if process.machine.outputs >= service.ENOUGH_OUTPUTS:
            server.feed()
        question = trace.Question(command.node_id, command.call)
        self._watch(trace.Heard(question))
        called = outbox.Called(question, command.call)
        if command.client:
            number = len(process.questions)
            process.questions.append(question)
            called = outbox.Called(command.client, replace(command.call, number=number))
        server.feed((called,), at_once=not server.hangs)

    def _hang_up(self, command: of_a_log.HangUp) -> None:
        sender, recipient = command.link
        _, process = self._up(recipient)
        if sender not in process.connected:
            raise MisuseError(f"{sender} has no connection to {recipient}")
        process.connected.discard(sender)
        self._begin(command).feed((outbox.PeerLost(sender),))

    def _acknowledge(self, command: of_a_log.Acknowledge) -> None:
        sender, recipient = command.link
        self._up(recipient)
        self._begin(command).feed((outbox.ProbeAcknowledged(sender, command.sent_at),))

    def _move_promise(self, command: of_a_log.MovePromise) -> None:
        self._up(command.node_id)
        self._begin(command).feed((outbox.PromiseInTransit(),))

    def _stop(self, command: of_a_log.StopNode) -> None:
        _, process = self._up(command.node_id)
        process.is_stopping = True
        self._begin(command).feed((outbox.Stop(),))

    # The user's code.

    def _compute(self, command: of_a_log.Compute) -> None:
        job = self._take_job(command)
        self._begin(command).compute(job, command.count)

    def _stall(self, command: of_a_log.Stall) -> None:
        job = self._take_job(command)
        self._begin(command).stall(job, command.count)

    def _take_job(self, command: of_a_log.Compute | of_a_log.Stall) -> UserJob:
        _, process = self._up(command.node_id)
        if command.thread not in process.code_jobs:
            remedy = "hang it first, since jobs otherwise end immediately"
            raise MisuseError(f"{command.node_id} has no such job: {remedy}")
        return process.code_jobs.pop(command.thread)

    def _deploy(self, command: of_a_log.Deploy) -> None:
        self.known(command.node_id)
        self.nodes.deploy(command.node_id, command.release)
        self._begin(command)

    # Time.

    def _wall_clock(self, command: of_a_log.SetWallClock) -> None:
        self.known(command.node_id)
        self.nodes.set_wall_clock(command, lambda: self.now)
        self._begin(command)

    def _at(self, command: commands.At) -> None:
        self._require_real_time("remove the at command")
        if command.seconds < self.now:
            raise MisuseError(f"the time is already {self.now}, and cannot go backward")
        self._watch(trace.Commanded(command))
        self.around.now = command.seconds
        self._watch(trace.TimePassed(self.now))

    def _clock(self, command: commands.SetClock) -> None:
        self._require_real_time("remove the clock command")
        server = self.known(command.node_id)
        reading = None if command.ahead is None else self.now + command.ahead
        if server.is_up and reading is not None and reading < server.now():
            raise MisuseError(
                f"the clock of {command.node_id} reads {server.now()}, and a monotonic clock"
                " cannot go backward: crash the node first, or set it further ahead"
            )
        self._begin(command).clock.set(self.now, rate=command.rate, reading=reading)

    def _require_real_time(self, instead: str) -> None:
        if self.cluster.abstract_time:
            raise MisuseError(f"with time=abstract, there are no clock readings: {instead}")

    # The disk.

    def _persist(self, command: commands.Persist | commands.Finish) -> None:
        node_id = command.node_id
        process = self.known(node_id).process or self._up(node_id)[1]
        if not (process.works or process.unreported):
            remedy = "hang it first, since persists otherwise complete immediately"
            raise MisuseError(f"{node_id} has no persist in flight: {remedy}")
        if isinstance(command, commands.Persist):
            self._begin(command).feed(from_disk=True)
        elif not process.works:
            raise MisuseError(f"the disk of {node_id} has already finished: use persist {node_id}")
        else:
            self._begin(command).finish_work()

    _finish = _persist

    def _hang(self, command: commands.Hang) -> None:
        self._begin(command).hangs = True

    def _free(self, command: commands.Free) -> None:
        server = self._begin(command)
        server.hangs = False
        server.finish_hung_work()

    def _fail(self, command: commands.Fail) -> None:
        server = self._begin(command)
        server.break_disk(command.failure)
        server.finish_hung_work()

    def _handles(self, command: of_a_log.SetHandles) -> None:
        self._begin(command).disk.refused = None if command.left == "enough" else 0

    def _space(self, command: of_a_log.SetSpace) -> None:
        disk = self._begin(command).disk
        disk.capacity = None if command.free is None else disk.used + command.free

    def _measure(self, command: of_a_log.Measure) -> None:
        self._up(command.node_id)
        server = self._begin(command)
        server.feed(self.nodes.measurements(server))

    def _rot(self, command: commands.Rot) -> None:
        self.known(command.node_id).disk.rot(command.place)
        self._begin(command)
        self._watch(trace.Damaged(command.node_id, "rot"))

    # The process.

    def _crash(self, command: commands.Crash) -> None:
        """Kill a node's process or cut its power, as `command.ending` specifies."""
        node_id = command.node_id
        server = self.known(command.node_id)
        ending = command.ending
        # `opening` is the write to interrupt while a node that is down opens its store.
        if command.opening is not None:
            if server.is_up:
                raise MisuseError(
                    f"{node_id} is up, so it is not opening its store: crash it first"
                )
            crash = partial(server.crash_while_opening, ending, command.opening, str(command))
            store_is_usable = self._opens(command, open_store=crash)
            if store_is_usable:
                self._watch(trace.Crashed(node_id, command.how))
            return
        # Only a running process can be killed, but the power can be cut on a node that is down.
        if not ending.is_power_cut and not server.is_up:
            raise MisuseError(f"{node_id} is down already ({server.why_down}): restart it first")
        if ending is Ending.POWER_TORN and not server.can_be_torn:
            problem = f"nothing on the disk of {node_id} is unsynced, so nothing can be torn"
            raise MisuseError(f"{problem}: hang it, and let it save first")
        self._begin(command).end(ending, why=str(command), step=command.step)
        self.around.effects += 1  # a crash counts as an effect
        self._watch(trace.Crashed(node_id, command.how))

    def _opens(self, command: OfNode, open_store: Callable[[], None]) -> bool:
        """Begin a command that opens a store, and return False if the store is unusable."""
        self._begin(command)
        self.around.effects += 1
        try:
            open_store()
        except FaultError as error:
            self._watch(trace.StayedDown(command.node_id, error))
            return False
        return True

    def _wipe(self, command: commands.Wipe) -> None:
        server = self._take_down(command)
        incarnation = int(server.identity.incarnation) + 1
        server.replace_disk(self.cluster.identity(command.node_id, str(incarnation)))
        self._watch(trace.Damaged(command.node_id, "wipe"))

    def _put_back(self, command: of_a_log.PutBack) -> None:
        starts = len(self.known(command.node_id).backups)
        if not 0 <= command.start <= starts:
            raise MisuseError(f"{command.node_id} has started only {starts} times")
        self._take_down(command).put_back(command.start)
        how = "older copy" if command.start else "own folder"
        self._watch(trace.Damaged(command.node_id, how))

    def _take_down(self, command: OfNode) -> Server:
        server = self._begin(command)
        if server.is_up:
            server.end(Ending.KILL_UNWRITTEN, "")
            self.around.effects += 1
            self._watch(trace.Crashed(server.node_id, Ending.KILL_UNWRITTEN.value))
        server.why_down = str(command)
        server.has_stopped = False
        return server

    def _restart(self, command: commands.Restart) -> None:
        server = self.known(command.node_id)
        if server.is_up:
            raise MisuseError(f"{command.node_id} is up: crash it first")
        if self._opens(command, server.open):
            self._watch(trace.Restarted(command.node_id, server.acknowledged))
            server.start()
