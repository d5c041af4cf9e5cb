"""An impatient client, which sends bursts of mixed priorities over an unreliable connection.

Its session has gaps, late duplicates and a full window, which the other clients rarely cause. It
records no history: `ClientChecker` and `SessionChecker` check each of its steps.
"""

from dataclasses import replace
from itertools import count

from paxos._engine.client.operations import PendingOperation, Priority
from paxos._wire.rpc import Declined, LogCall, Overloaded, Submit, Unclear
from paxos.proof.sim.faults import Fault
from paxos.proof.sim.log.calls import Calls, ClientConnection, ClientTransport
from paxos.proof.sim.log.key_value import KeyValueAsk
from paxos.proof.sim.log.nodes import session_limits
from paxos.proof.sim.plan import rng_for

MEAN_INTERVAL = 0.08
"""The mean time between two bursts, in seconds."""

MAX_PENDING = 8
RETRY_FAULT_RATE = 0.7

PRIORITIES = (Priority.NORMAL, Priority.NORMAL, *Priority)

TIMEOUTS = (0.03, 0.3, 3.0, 3.0)
"""Each command is canceled after a random time of up to one of these, in seconds."""


class BurstClient(ClientTransport):
    """Sends bursts until the faults end. Sometimes it closes its session, and uses a new one."""

    def __init__(self, calls: Calls) -> None:
        rng = rng_for(calls.plan.seed, "bursts")
        profile = replace(calls.plan.profile, silence=0.1, loss=0.0, unread=rng.choice((0.05, 0.2)))
        super().__init__(calls, rng, profile)
        self._fault_rate = rng.choice((0.15, 0.4))
        self._disturbed: set[int] = set()
        self._values = count()
        # After some appends, the result of a get is too large to cache.
        self._padding = "." * (session_limits(calls.plan.cluster).answer_bytes // 30)
        self._delayed: list[LogCall] = []
        """The requests that have yet to arrive."""

    def act(self) -> None:
        """Start a burst, and schedule the next one."""
        rng = self._rng
        if self._time.now >= self._calls.plan.lasts:
            self.close()
            return
        self._time.put_in(rng.expovariate(1 / MEAN_INTERVAL), self.act)
        if not self._callbacks and rng.random() < 0.2:
            self._close_session()
        burst_size = rng.randint(0, MAX_PENDING - len(self._callbacks))
        for _ in range(burst_size):
            operation = self._draw_operation()
            self.begin(operation, lambda: None)
            self._time.put_in(rng.uniform(0.0, rng.choice(TIMEOUTS)), self._give_up, operation)

    def _draw_operation(self) -> PendingOperation:
        verbs = ["append", "append", "append", "get", "get", "malformed"]
        if self._profile.bad_commands:
            verbs.append("fail")
        verb = self._rng.choice(verbs)
        value = None if verb == "get" else f"v{next(self._values)}{self._padding}"
        command = self._calls.command_of(KeyValueAsk(verb, "burst", value))
        return PendingOperation(Submit(0, b""), command, priority=self._rng.choice(PRIORITIES))

    def _close_session(self) -> None:
        call = self._caller.close()
        if call is not None:
            self._send(call, is_last=True)

    def _arrive(self, connection: ClientConnection, call: LogCall, is_last: bool) -> None:
        """Disturb some requests, and most of their retries, to keep them pending longer."""
        rng = self._rng
        is_submit = isinstance(call, Submit)
        fault_rate = RETRY_FAULT_RATE if call.number in self._disturbed else self._fault_rate
        if is_submit and rng.random() < fault_rate:
            self._disturbed.add(call.number)
            self._disturb(connection, call)
            return
        super()._arrive(connection, call, is_last)
        if is_submit and self._delayed and rng.random() < 0.25:
            self._deliver_delayed()

    def _disturb(self, connection: ClientConnection, call: LogCall) -> None:
        """Refuse a request, as a busy or full node does, or leave its outcome unknown."""
        number = call.number
        match self._rng.choices(("busy", "full", "broken", "unclear"), weights=(1, 2, 1, 6)):
            case ["busy"]:
                self._send_reply(connection, Overloaded(number))
            case ["full"]:
                self._send_reply(connection, Declined(number, "the cluster is full"))
            case ["broken"]:
                self._delayed.append(call)
                self._put_soon(self._lost, connection)
            case _:
                self._delayed.append(call)
                self._send_reply(connection, Unclear(number))

    def _deliver_delayed(self) -> None:
        """Deliver an old request to the current leader, as a relay could."""
        leader = self._calls.leader
        if leader:
            age = self._rng.choice((0, self._rng.randrange(len(self._delayed))))
            call = self._delayed.pop(-1 - age)
            self._time.happened[Fault.LATE] += 1
            self._calls.ask(leader, call)
