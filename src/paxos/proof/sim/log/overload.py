"""The overload phase of a run: clients offer more than the links or the disks can carry.

The phase starts once the log has recovered from its faults. Each writer holds a lock, and submits
large values at a fixed rate, whether or not they succeed. One more client holds a lock too, but
writes little. Their connections are fast and reliable, and their clocks are exact.
"""

from collections.abc import Sequence
from dataclasses import replace
from functools import lru_cache

from paxos._engine.client.operations import PendingOperation
from paxos._engine.pacing.defaults import DEFAULT_TIMEOUT, SILENCE_TIMEOUTS
from paxos._wire.rpc import Answered, Submit
from paxos.heartbeat import NEVER
from paxos.proof.sim.log.calls import Calls, ClientTransport
from paxos.proof.sim.log.key_value import KeyValueAsk, encode_ask
from paxos.proof.sim.log.nodes import FULL_SIZES
from paxos.proof.sim.log.plan import ClientProfile, Hardware, LogPlan, Overload, Sharing
from paxos.proof.sim.log.programs import LockedBlock, Program
from paxos.proof.sim.log.sharing import WINDOWS_TO_LOCK, SharedObjectsWorkload
from paxos.proof.sim.plan import CALM, WINDOW, draw_time, rng_for
from paxos.proof.sim.run import Run
from paxos.state_machine._calls.sessions import Verdict

MIN_GOODPUT = 0.8
"""The share of the capacity that must be acknowledged in time."""

MIN_TIMEOUT = 4.0
VALUES_PER_TIMEOUT = 20
"""Timeouts and leases last as long as this many values take, from `MIN_TIMEOUT` seconds up to the
default of real clients. Shorter ones are harder to meet, and make a run cheaper.
"""

TIMEOUTS_MEASURED = 1.5
"""For how many timeouts goodput is measured. That starts after one, when the queues are full."""

QUIET_INTERVAL = 0.5
"""The seconds between two writes of the quiet client."""


@lru_cache(maxsize=8)
def _put_of(size: int) -> bytes:
    overhead = len(encode_ask(KeyValueAsk("put", "bulk", "")))
    return encode_ask(KeyValueAsk("put", "bulk", "." * (size - overhead)))


def write_of(size: int) -> PendingOperation:
    """Return a command of this size. All of them overwrite one key, so the state stays small."""
    return PendingOperation(Submit(0, b""), _put_of(size))


def write_largest_value(calls: Calls) -> None:
    """Schedule one write of the largest possible value, at a random time among the faults."""
    rng = rng_for(calls.plan.seed, "largest value")
    line = ClientTransport(calls, rng, real_profile(calls.plan, DEFAULT_TIMEOUT))
    write = write_of(FULL_SIZES.value)
    calls.time.put(draw_time(rng, calls.plan.lasts), line.begin, write, lambda: None)


def seconds_per_value(hardware: Hardware, size: int) -> float:
    """Return how long one value occupies the bottleneck: a link, or a disk with its sync."""
    mean_sync = sum(CALM.sync) / 2
    return max(size / hardware.link_rate, size / hardware.disk_rate + mean_sync)


def real_profile(plan: LogPlan, timeout: float) -> ClientProfile:
    """Return the profile of a real client on a reliable network."""
    silence = SILENCE_TIMEOUTS * WINDOW
    return replace(plan.profile, silence=silence, timeout=timeout, loss=0.0, unread=0.0)


def _has_succeeded(write: PendingOperation) -> bool:
    reply = write.reply
    return isinstance(reply, Answered) and reply.outcome.verdict is Verdict.ANSWERED


class OverloadPhase:
    """Overloads a healthy cluster, and checks that it stays productive and keeps its locks."""

    def __init__(
        self,
        run: Run,
        calls: Calls,
        workload: SharedObjectsWorkload,
        overload: Overload,
        members: Sequence[str],
    ) -> None:
        """`members` are the healthy members, whose addresses the clients are given."""
        plan = calls.plan
        assert plan.hardware is not None  # noqa: S101 - every plan with an overload has it
        self._run = run
        self._time = calls.time
        self._overload = overload
        self._rng = rng_for(plan.seed, "overload")
        self._value_time = seconds_per_value(plan.hardware, overload.value_bytes)
        # Allow enough time to commit several values, within fixed bounds.
        timeout = max(VALUES_PER_TIMEOUT * self._value_time, MIN_TIMEOUT)
        self._timeout = min(timeout, DEFAULT_TIMEOUT)
        self._acknowledged = 0
        self._is_over = False

        # Add the writers and the one light client, numbered after the existing programs.
        first_number = len(workload.programs)
        program_numbers = range(first_number, first_number + overload.writers + 1)
        clock_rates = (1.0,) * program_numbers.stop  # indexed by program number
        # These processes never pause or die, and have no locks to choose from at random.
        sharing = Sharing(
            programs=len(program_numbers),
            locks=0,
            length=self._timeout,  # the lease TTL
            rates=clock_rates,
            pauses=0.0,
            deaths=0.0,
        )
        profile = real_profile(plan, self._timeout)
        no_activities = ()
        self._programs = [
            Program(
                number,
                sharing,
                calls,
                workload.checker,
                no_activities,
                profile,
                members,
            )
            for number in program_numbers
        ]
        self._blocks: list[LockedBlock] = []

    def run(self) -> None:
        """Acquire the locks, apply the load, and report the goals that are missed."""
        if self._acquire_locks():
            quiet, *writers = self._programs
            self._write_little(quiet)
            for writer in writers:
                self._write_much(writer)
            self._measure()
            self._check_locks()
        self._is_over = True

    def _acquire_locks(self) -> bool:
        for program in self._programs:
            program.stop()  # it requests only this lock
            self._blocks.append(program.want(f"own lock {program.number}", NEVER))
            program.act()
        blocks = self._blocks
        if self._run.within("own lock", WINDOWS_TO_LOCK, lambda: all(it.token for it in blocks)):
            return True
        sentence = f"cannot acquire a new lock within {WINDOWS_TO_LOCK:.0f} election timeouts"
        self._run.verdicts.report("locks-come-free", sentence)
        return False

    def _measure(self) -> None:
        verdicts = self._run.verdicts
        self._time.run_until(self._time.now + self._timeout)
        self._acknowledged = 0
        seconds = TIMEOUTS_MEASURED * self._timeout
        self._time.run_until(self._time.now + seconds)
        capacity = int(seconds / self._value_time)
        # The measurement may begin and end in the middle of a value.
        if self._acknowledged < MIN_GOODPUT * (capacity - 1):
            sentence = (
                f"{self._acknowledged} writes are acknowledged in {seconds:.1f} s, although the "
                f"hardware can carry {capacity}: {self._overload}"
            )
            verdicts.report("goodput-under-overload", sentence)
        verdicts.reach("goodput-under-overload")

    def _write_much(self, writer: Program) -> None:
        """Submit a large value, and schedule the next one without waiting for a reply."""
        if self._is_over:
            return
        interval = self._value_time * self._overload.writers / self._overload.factor
        self._time.put_in(interval * self._rng.uniform(0.5, 1.5), self._write_much, writer)
        write = write_of(self._overload.value_bytes)

        def ended() -> None:
            if _has_succeeded(write):
                self._acknowledged += 1

        writer.line.begin(write, ended)

    def _write_little(self, quiet: Program) -> None:
        """Submit a small value, which must succeed, and schedule the next one."""
        if self._is_over:
            return
        self._time.put_in(QUIET_INTERVAL, self._write_little, quiet)
        write = write_of(100)

        def ended() -> None:
            if not _has_succeeded(write):
                sentence = f"a small write fails ({write.reason}): {self._overload}"
                self._run.verdicts.report("goodput-under-overload", sentence)

        quiet.line.begin(write, ended)

    def _check_locks(self) -> None:
        """Check that each lock is still held. A block that has lost its lock never resumes."""
        if self._run.verdicts.broken:
            return
        for block in self._blocks:
            if not block.is_held():
                sentence = f"{block.lock!r} is lost without any fault: {self._overload}"
                self._run.verdicts.report("locks-are-kept", sentence)
        self._run.verdicts.reach("locks-are-kept")
