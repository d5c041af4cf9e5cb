"""Client processes use a class with `Timers` and an `Outbox`, while a model predicts its jobs."""

from itertools import count
from typing import NamedTuple

from paxos._engine.client.operations import PendingOperation
from paxos._wire.rpc import Submit
from paxos.codec._decoders import msgpack_decoder
from paxos.objects._machine.machine import Objects
from paxos.proof.sim.log.activity import Activity, entries_of
from paxos.proof.sim.log.applied import AppliedCall
from paxos.proof.sim.log.key_value import AlarmMachine, Ending, Notice
from paxos.proof.sim.log.locks import ClockObserver
from paxos.proof.sim.log.programs import Program

ENDINGS: tuple[Ending, ...] = ("returns", "returns", "returns", "rejects", "raises")

_notices = msgpack_decoder(Notice)


class _Alarm(NamedTuple):
    number: int
    set_at: float
    seconds: float


class Alarms(Activity, ClockObserver):
    """Checks that each timer fires once and not early, and that only kept commands queue jobs."""

    claim = "timers-fire-once"

    def set_up(self) -> None:
        self._numbers = count()
        self._pending: dict[int, _Alarm] = {}
        self._jobs: list[tuple[str, int]] = []
        self._failures = 0

    def act(self, program: Program) -> None:
        """Occasionally set, replace or cancel a timer."""
        rng = self.rng
        if rng.random() >= 0.4:
            return
        key = rng.randrange(4)
        number = next(self._numbers)
        ending = rng.choice(ENDINGS)
        if rng.random() < 0.2:
            call = AlarmMachine.disarm.call(key, number, ending)
        else:
            seconds = rng.choice((0, rng.randint(400, 600), rng.randint(1, 1500))) / 1000
            call = AlarmMachine.arm.call(key, number, ending, seconds, rng.choice(ENDINGS))
        program.line.begin(PendingOperation(Submit(0, b""), call.payload))

    def applied(self, calls: list[AppliedCall], objects: Objects) -> None:
        """Follow the commands of clients and of timers, and compare the queue with the model."""
        for call in calls:
            if call.name in {"arm", "disarm", "ring"}:
                self._follow(call)
        if objects.failed_calls != self._failures:
            sentence = f"{self._failures} timers failed, but {objects.failed_calls} are counted"
            self.verdicts.report(self.claim, sentence)

        jobs = entries_of(objects, "notices").values()
        notices = [_notices.decode(job) for job in jobs]
        queued = [(notice.command, notice.number) for notice in notices]
        if queued != self._jobs:
            sentence = f"the outbox ends with {queued[-3:]}, instead of {self._jobs[-3:]}"
            self.verdicts.report("jobs-match-commands", sentence)
        times = [notice.time for notice in notices]
        if times != sorted(times):
            self.verdicts.report("time-never-decreases", f"now() went back from {max(times)}")
        elif times and times[0] < times[-1]:
            self.verdicts.reach("time-never-decreases")

    def _follow(self, call: AppliedCall) -> None:
        key, number, ending, *more = call.arguments
        if call.name == "ring":
            self._check_firing(key, number)
            if ending != "returns":
                self._failures += 1
        if ending == "raises":
            self.verdicts.reach("jobs-match-commands")
            return
        self._jobs.append((call.name, number))
        if call.name == "arm":
            self._pending[key] = _Alarm(number, self.time.now, seconds=more[0])
        elif call.name == "disarm":
            self._pending.pop(key, None)

    def _check_firing(self, key: int, number: int) -> None:
        self.verdicts.reach(self.claim)
        alarm = self._pending.pop(key, None)
        if alarm is None or alarm.number != number:
            self.verdicts.report(self.claim, f"timer {number} fires, but is not pending")
            return
        waited = self.time.now - alarm.set_at
        if waited < alarm.seconds / self._fastest:
            sentence = f"timer {number} of {alarm.seconds} s fires after {waited:.3f} s"
            self.verdicts.report(self.claim, sentence)

    def unmet(self, program: Program, objects: Objects) -> str | None:
        """Check that all timers have fired."""
        left = [alarm.number for alarm in self._pending.values()]
        return f"timer {left[0]} has not fired" if left else None
