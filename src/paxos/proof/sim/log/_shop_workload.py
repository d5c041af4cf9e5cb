"""The workload of a log whose commands run once: its clients, its threads, and its deploys."""

from itertools import count
from typing import cast, override

from msgspec import msgpack

from paxos._engine.calls.long_poll import when_changed
from paxos._engine.client.operations import PendingOperation
from paxos._engine.log_service import controls_of
from paxos._wire.rpc import Answered, Ask, LogReply, Submit
from paxos.objects._machine.machine import Objects
from paxos.proof.sim._code_jobs import ABANDONED, CodeBegan, UserJob, size_of, thread_of
from paxos.proof.sim.faults import Fault
from paxos.proof.sim.log import commands
from paxos.proof.sim.log._shop import CLASSIC_RELEASES, EDITS, TIME_LIMIT, Ending, Shop
from paxos.proof.sim.log._shop_checker import LOCK, NEWEST, ShopChecker
from paxos.proof.sim.log.calls import Calls, ClientTransport
from paxos.proof.sim.log.clients import SimulatedClient, operation_of
from paxos.proof.sim.log.key_value import KeyValueAsk
from paxos.proof.sim.log.nodes import service_of
from paxos.proof.sim.log.objects import Tickers
from paxos.proof.sim.log.plan import LogPlan, Releases
from paxos.proof.sim.log.workload import LogWorkload
from paxos.proof.sim.plan import Injection, rng_for
from paxos.proof.sim.run import Run
from paxos.proof.sim.timeline import Action
from paxos.state_machine._calls.sessions import (
    SUCCESSES,
    ClientRequest,
    OpenSession,
    SessionID,
    Verdict,
    encode_request,
)
from paxos.state_machine._classes.application import Call
from paxos.state_machine._fenced_calls import Fences, fence_call
from paxos.state_machine._replica.replica import executor_of

WINDOWS_TO_FIRE = 80.0
"""The time limit for all timers after the last fault, in election timeouts."""

QUICK = 0.003
"""How long most jobs take at most, in seconds."""

RESTART = 0.05
"""How long a node is down for a deploy, in seconds."""

ENDINGS: tuple[Ending, ...] = ("returns", "returns", "returns", "rejects", "raises")


class ShopCalls(Calls):
    """Gives each command a number of its own."""

    def __init__(self, run: Run, plan: LogPlan) -> None:
        super().__init__(run, plan)
        self.numbers = count(1)
        self.fences: Fences = []
        """The lock that was granted last. It may be lost."""

    @override
    def query_of(self, ask: KeyValueAsk) -> bytes:
        return NEWEST.payload

    @override
    def command_of(self, ask: KeyValueAsk) -> bytes:
        if ask.f == "malformed":
            return super().command_of(ask)
        ending: Ending = "raises" if ask.f == "fail" else "returns"
        return Shop.sell.call(next(self.numbers), ending).payload


class ShopClient(SimulatedClient):
    """Records no history, because `ShopChecker` sees each reply."""

    _known: bytes | None = None
    """The latest result of its query."""

    @property
    def _has_faults(self) -> bool:
        return self._time.now < self._calls.plan.lasts

    @override
    def _draw(self, process: str) -> None:
        is_query = self._has_faults and self._rng.random() < 0.3
        operation = self._draw_query() if is_query else self._draw_command()

        def ended() -> None:
            self._lanes.append(process)
            reply = operation.reply
            if not isinstance(reply, Answered) or reply.outcome.verdict not in SUCCESSES:
                return
            if operation.command is None:
                self._known = reply.outcome.answer
            else:
                self.answers += 1
                self._time.changes += 1

        self.line.begin(operation, ended)

    def _draw_query(self) -> PendingOperation:
        if self._rng.random() < 0.25:
            return PendingOperation(when_changed(NEWEST.payload, self._known), changes=False)
        is_stale = self._rng.random() < 0.2
        return PendingOperation(Ask(0, NEWEST.payload, is_stale), changes=False)

    def _draw_command(self) -> PendingOperation:
        calls = cast("ShopCalls", self._calls)
        number = next(calls.numbers)
        if not self._has_faults:  # only its success counts as progress
            return PendingOperation(Submit(0, b""), Shop.sell.call(number, "returns").payload)
        command = self._draw_call(number).payload
        if calls.fences and self._rng.random() < 0.3:
            command = fence_call(calls.fences, command)
        return PendingOperation(Submit(0, b""), command)

    def _draw_call(self, number: int) -> Call[int]:
        rng = self._rng
        key = rng.randrange(3)
        match rng.choices(("sell", "haggle", "stock", "arm", "disarm"), (5, 1, 2, 6, 1)):
            case ["haggle"]:
                return Shop.haggle.call(number)
            case ["stock"]:
                return Shop.stock.call(number, rng.choice((0, 3000, 6000)))
            case ["arm"]:
                then: Ending = "raises" if rng.random() < 0.15 else "returns"
                return Shop.arm.call(number, key, rng.choice((0.0, 0.05, 0.3)), then)
            case ["disarm"]:
                return Shop.disarm.call(number, key)
            case _:
                return Shop.sell.call(number, rng.choice(ENDINGS))


class LockHolder:
    """Takes the lock again and again, and loses it while the clients still rely on it."""

    def __init__(self, calls: ShopCalls) -> None:
        self._calls = calls
        self._rng = rng_for(calls.plan.seed, "lock holder")
        self._line = ClientTransport(calls, self._rng)
        self._lease = 0

    def act(self) -> None:
        """End the present lease, and claim the lock with a new one."""
        time = self._calls.time
        if time.now >= self._calls.plan.lasts:
            self._line.close()
            return
        time.put_in(self._rng.uniform(0.3, 1.0), self.act)
        if self._lease and self._rng.random() < 0.8:  # otherwise, it expires
            self._line.begin(operation_of(Objects.end_lease.call(self._lease)))
        self._lease += 1
        self._line.begin(operation_of(Objects.open_lease.call(self._lease, 400)))
        claim = operation_of(Objects.claim.call(LOCK, self._lease, 0, ""))
        self._line.begin(claim, lambda: self._on_claim(claim))

    def _on_claim(self, claim: PendingOperation) -> None:
        reply = claim.reply
        if not isinstance(reply, Answered) or reply.outcome.verdict not in SUCCESSES:
            return
        if token := msgpack.decode(reply.outcome.value()):
            self._calls.fences = [(LOCK, token)]


class Repeater:
    """Sends each request twice, with other acknowledgments. A leader merges only equal copies."""

    def __init__(self, calls: ShopCalls) -> None:
        self._calls = calls
        self._rng = rng_for(calls.plan.seed, "repeater")
        self._session: SessionID | None = None
        self._sequences = count(1)

    def act(self) -> None:
        """Open a session, or send a request. Do not wait for the earlier ones."""
        calls = self._calls
        if calls.time.now >= calls.plan.lasts:
            return
        calls.time.put_in(self._rng.uniform(0.05, 0.3), self.act)
        sequence = next(self._sequences)
        if self._session is None:
            self._send(OpenSession(self._rng.getrandbits(60)))
            return
        command = Shop.sell.call(next(calls.numbers), "returns").payload
        self._send(ClientRequest(self._session, sequence, sequence - 1, command))
        retry = ClientRequest(self._session, sequence, sequence, command)
        calls.time.put_in(self._rng.choice((0.0, 0.002)), self._send, retry)

    def _send(self, request: OpenSession | ClientRequest) -> None:
        if leader := self._calls.leader:
            self._calls.ask(leader, Submit(0, encode_request(request)), self._on_reply)

    def _on_reply(self, reply: LogReply) -> None:
        if isinstance(reply, Answered):
            has_expired = reply.outcome.verdict is Verdict.SESSION_EXPIRED
            self._session = None if has_expired else reply.outcome.session


class Threads:
    """Decides when each job of the user's code ends: at once, late, or never."""

    def __init__(self, run: Run, plan: LogPlan) -> None:
        self._run = run
        self._plan = plan
        self._rng = rng_for(plan.seed, "threads")

    def on_code_began(self, began: CodeBegan) -> None:
        rng = self._rng
        run = self._run
        seconds = rng.uniform(0.0, QUICK)
        is_endless = False
        if run.time.now < self._plan.lasts and rng.random() < self._plan.slow_jobs:
            seconds = rng.uniform(0.0, TIME_LIMIT * rng.choice((0.1, 0.1, 0.1, 0.5, 2.0)))
            is_endless = rng.random() < 0.1
        action = self._stall if is_endless else self._compute
        run.put_for(began.node_id, seconds, action, began.node_id, began.job)

    def _holds(self, node_id: str, thread: str, job: UserJob) -> bool:
        process = self._run.process(node_id)
        return process is not None and process.code_jobs.get(thread) is job

    def _compute(self, node_id: str, job: UserJob) -> None:
        count = self._rng.choice((0, 0, 0, 1))  # a real job also ends when its time is used up
        for thread in (thread_of(job), ABANDONED):
            if self._holds(node_id, thread, job):
                self._run.do(node_id, commands.Compute(node_id, thread, count))

    def _stall(self, node_id: str, job: UserJob) -> None:
        if self._holds(node_id, thread_of(job), job):
            count = self._rng.randrange(size_of(job))
            self._run.do(node_id, commands.Stall(node_id, thread_of(job), count))


class Deployer:
    """Restarts the nodes with other releases, as the manual allows."""

    def __init__(self, run: Run, plan: LogPlan, releases: Releases) -> None:
        self._run = run
        self._plan = plan
        self._releases = releases
        self._rng = rng_for(plan.seed, "deploys")
        self._latest = plan.cluster.release
        self._has_boundary = plan.cluster.release in CLASSIC_RELEASES

    def begin(self) -> None:
        """Schedule all deploys."""
        time = self._run.time
        if self._has_boundary:
            time.put(self._releases.upgrade_at, self._upgrade)
        for _ in range(self._releases.edits):
            time.put_in(self._rng.uniform(0.3, 1.0) * self._plan.lasts, self._edit)

    def _upgrade(self) -> None:
        """Give all nodes the class that runs once. One by one, if the log waits for all."""
        cluster = self._plan.cluster
        services = map(service_of, self._run.stage.servers.values())
        is_rolling = any(executor_of(it.replica).sessions.keeps_calls for it in services if it)
        pause = self._releases.upgrade_lasts / len(cluster.node_ids) if is_rolling else 0.0
        for index, node_id in enumerate((*cluster.spares, *cluster.members)):
            self._run.time.put_in(index * pause, self._deploy, node_id, EDITS[0], Fault.KILL)

    def _edit(self) -> None:
        rng = self._rng
        release = self._latest = rng.choice([each for each in EDITS if each != self._latest])
        leader = self._run.stage.leaders.newest
        node_ids = self._plan.node_ids
        others = [node_id for node_id in node_ids if node_id != leader]
        fault = Fault.STOP if Fault.STOP in self._plan.faults else Fault.KILL
        for node_id in rng.choice((node_ids, others, [leader or node_ids[0]])):
            if not self._has_boundary or self._has_converted(node_id):
                self._deploy(node_id, release, rng.choice((fault, Fault.KILL)))

    def _has_converted(self, node_id: str) -> bool:
        service = service_of(self._run.stage.servers[node_id])
        return service is not None and controls_of(service).crossing.stage == "converted"

    def _deploy(self, node_id: str, release: str, fault: Fault) -> None:
        self._run.do(node_id, commands.Deploy(node_id, release))
        self._run.inject(Injection(fault, node_id, at=None, lasts=RESTART))


class ShopWorkload(LogWorkload):
    """The `Driver` of a run with the plan "once"."""

    _calls_class = ShopCalls
    _client_class = ShopClient

    def __init__(self, run: Run, plan: LogPlan) -> None:
        super().__init__(run, plan)
        self.observers.append(Threads(run, plan))

    @override
    def begin(self) -> tuple[Action, ...]:
        actions = super().begin()
        Tickers(self.run, self.calls).begin()
        calls = cast("ShopCalls", self.calls)
        self.time.put(0.0, LockHolder(calls).act)
        if Fault.REPEAT in self.plan.faults:
            self.time.put(0.0, Repeater(calls).act)
        if self.plan.releases is not None:
            Deployer(self.run, self.plan, self.plan.releases).begin()
        return actions

    @override
    def check_progress(self) -> None:
        super().check_progress()
        run = self.run
        observers = self.members.checker.observers
        shop = next(each for each in observers if isinstance(each, ShopChecker))
        if not run.within("timers", WINDOWS_TO_FIRE, lambda: not shop.objects.calls):
            sentence = f"a timer has not fired within {WINDOWS_TO_FIRE:.0f} election timeouts"
            run.verdicts.report("timers-fire-once", sentence)
