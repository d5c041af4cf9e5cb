"""`Timers` and `Outbox`, as commands use them. `effects` describes how they work."""

from datetime import UTC, datetime, timedelta
from typing import Any, cast

from msgspec import msgpack

from paxos.errors import MisuseError
from paxos.state_machine._classes.direct_calls import runs_once
from paxos.state_machine._classic.classes import classic_of
from paxos.state_machine._classic.journal import Journal
from paxos.state_machine._classic.undo import Tracker
from paxos.state_machine._declarations.calls import decode_call, named
from paxos.state_machine._declarations.effects import (
    MAX_BYTES,
    CancelTimer,
    Effect,
    EffectHandle,
    Effects,
    JobCodec,
    PutJob,
    SetTimer,
    effects_of,
)
from paxos.state_machine._declarations.methods import Call
from paxos.state_machine._errors import CommandError, TooEarlyError, shown
from paxos.state_machine._types.codecs import INVALID, Codec
from paxos.state_machine._types.durations import milliseconds
from paxos.state_machine._types.sizes import is_far_larger
from paxos.state_machine._types.versions import NEWEST


class _Handle(EffectHandle):
    """Passes effects to the evaluator that runs the command, or else to the undo log."""

    @property
    def _effects(self) -> Effects:
        return effects_of(self._machine)

    @property
    def _journal(self) -> Journal:
        journal: Journal = getattr(self._machine, Tracker.KEY).journal
        return journal

    def _record(self, effect: Effect) -> None:
        """Make an effect part of the running command."""
        if self._running is not None:
            self._running.record(effect)
            return
        effects = self._effects
        if effects.host is not None:
            effects.host.check(effect)
        effects.recorded.append(effect)
        if self._journal.is_open:
            self._journal.undo.append((list[Effect].pop, effects.recorded))

    def _runs_once(self) -> bool:
        if self._running is not None:
            return True
        return not self._journal.is_open and runs_once(self._machine)

    def _is_dropped(self) -> bool:
        """Whether this use comes before the attribute's version. A plain instance raises."""
        if self._running is not None:
            return False
        journal = self._journal
        if journal.version >= self._since:
            return False
        if not journal.may_drop:
            raise TooEarlyError(
                f"{self._name} belongs to version {self._since}, which older nodes do not support: "
                f"use it only if `self.active_version >= {self._since}`"
            )
        journal.drop(self._name, self._since)
        return True

    def _check_size(self, what: str, size: int) -> None:
        if size > MAX_BYTES:
            raise MisuseError(
                f"this {what} of {self._name} takes {size} bytes, but the limit is {MAX_BYTES}: "
                "keep the data in the state, and pass its key"
            )

    def _check_in_test(self, method: str) -> None:
        if self._running is not None or self._effects.host is not None:
            raise MisuseError(
                f"{self._name}.{method}() is only for unit tests on a plain instance: keep what "
                "your commands and queries need in an attribute"
            )


class Timers(_Handle):
    """A replicated clock, and commands that run after a delay.

    Declare it in a `TypedStateMachine` as `timers: Timers`, without a value. `set` and `cancel` are
    kept or undone with the other changes of their command.
    """

    def now(self) -> datetime:
        """Return the leader's UTC time, as the log recorded it for the latest write.

        It is the same on all nodes and in a replay, and never decreases. In a command, it is
        normally less than a second old. In a query of an idle cluster, it can be much older.
        """
        if self._running is not None:
            return self._running.now()
        host = self._effects.host
        if self._is_dropped() or host is None:
            return self._effects.log_time()
        return host.now()

    def set(self, key: str | int, seconds: float | timedelta | datetime, call: Call[Any]) -> None:
        """Run a command once, after a delay. This replaces the key's timer, if it has one.

        Args:
            key: Identifies the timer within this attribute.
            seconds: The minimum delay, or a time with a time zone, which becomes the delay from
                `now`. Downtime counts.
            call: A command of this class, such as `Rentals.overdue.call(bike)`.

        Raises:
            MisuseError: An argument is invalid, or the key and the call exceed 256 KiB. A plain
                instance of a classic class also raises it if the call needs an inactive version.
        """
        if self._is_dropped():
            return
        encoded_key = _encode_key(key)
        delay_ms = milliseconds("seconds", self._delay_of(seconds), may_be_zero=True)
        try:
            payload = self._by_name(call) if self._runs_once() else self._by_position(call)
        except AttributeError, CommandError:
            owner = type(self._machine).__name__
            raise MisuseError(
                f"a timer needs the call of a command, as in `{owner}.my_command.call(...)`, "
                f"not {shown(call)}"
            ) from None
        if payload is not None:
            self._check_size("timer", len(encoded_key) + len(payload))
            self._record(SetTimer(self._name, encoded_key, delay_ms, payload, call))

    def _delay_of(self, seconds: float | timedelta | datetime) -> float | timedelta:
        if not isinstance(seconds, datetime):
            return seconds
        if seconds.utcoffset() is None:
            raise MisuseError(
                f"the time of a timer needs a time zone, but {seconds} has none: pass `tzinfo=UTC`"
            )
        return max(seconds - self.now(), timedelta(0))

    def _by_name(self, call: Call[Any]) -> bytes:
        cls = self._machine.__class__
        decode_call(cls, "command", call.payload, NEWEST)
        return named(cls, call.payload)

    def _by_position(self, call: Call[Any]) -> bytes | None:
        """Return the payload of a classic timer, or None if its version drops it."""
        commands = classic_of(type(self._machine)).commands
        method, arguments = commands.decode(commands.by_position(call.payload), NEWEST)
        codec = method.positions.arguments
        # `.call(5)` converts 5 to a float only in code that has newer parameters. After decoding,
        # the bytes are the same in every version.
        payload = codec.encode_for_all(arguments)
        journal = self._journal
        if method.is_known(payload, journal.version):
            return payload
        if not (journal.may_drop and journal.has_revised_rules):
            raise MisuseError(
                f"this timer's call of {method.name} needs version {method.newest}: run "
                f"`paxos activate {method.newest}` first, or set the timer only if "
                f"`self.active_version >= {method.newest}`"
            )
        if method.since > journal.version:
            journal.drop(f"a timer for {method.name}", method.since)
            return None
        older = journal.without_inactive(codec, arguments)
        return codec.encode_for_all(codec.decode(older))

    def cancel(self, key: str | int) -> None:
        """Cancel the key's timer, if it has one. Its command does not run, even if it is due."""
        if self._is_dropped():
            return
        self._record(CancelTimer(self._name, _encode_key(key)))

    def recorded(self) -> dict[str | int, tuple[float, Call[Any]]]:
        """In a unit test, return the seconds and the call of each timer that is set, by key."""
        self._check_in_test("recorded")
        timers: dict[str | int, tuple[float, Call[Any]]] = {}
        for effect in self._effects.recorded:
            if isinstance(effect, PutJob) or effect.attribute != self._name:
                continue
            key = msgpack.decode(effect.key)
            timers.pop(key, None)
            if isinstance(effect, SetTimer):
                timers[key] = effect.delay_ms / 1000, cast("Call[Any]", effect.call)
        return timers

    def set_now(self, now: datetime) -> None:
        """In a unit test, set the result of `now`, which starts in 1970. This fires no timer."""
        self._check_in_test("set_now")
        if getattr(now, "tzinfo", None) is None:
            raise MisuseError(f"`now` must be a datetime with a time zone, not {shown(now)}")
        self._effects.test_time = now.astimezone(UTC)


class Outbox[T](_Handle):
    """Passes jobs from commands to workers, through the shared queue that has the attribute's name.

    Declare it in a `TypedStateMachine` as `mail: Outbox[str]`, without a value. Workers then use
    `cluster.queue[str]("mail")`. A job can have any type that the state can hold.
    """

    @property
    def _codec(self) -> JobCodec:
        return cast("JobCodec", self._attribute.jobs)

    def put(self, job: T) -> None:
        """Append a copy of a job to the queue, unless the command is undone.

        Raises:
            MisuseError: The job has the wrong type or exceeds 256 KiB, or an object of another type
                has the queue's name.
        """
        if self._is_dropped():
            return
        if self._running is not None:
            encoded = self._encode(self._running.plain(job))
        elif self._runs_once():
            encoded = self._encode(job)
        else:
            encoded = self._encode_for_version(job)
        self._check_size("job", len(encoded))
        self._record(PutJob(self._name, encoded))

    def _encode_for_version(self, job: T) -> bytes:
        """Encode a job as a command that every node runs does."""
        shape = classic_of(type(self._machine)).jobs.get(self._name)
        if shape is None:  # `on_new_cluster` of a class that cannot be classic
            return self._encode(job)
        return shape.codec.encode(shape.check(job, self._journal), self._journal.version)

    def _encode(self, job: T) -> bytes:
        if is_far_larger(job, MAX_BYTES):
            raise MisuseError(
                f"this job of {self._name} is far larger than the limit of {MAX_BYTES} bytes: keep "
                "the data in the state, and pass its key"
            )
        codec = cast("Codec[T]", self._codec)
        try:
            return codec.checked(job)
        except INVALID as error:
            raise MisuseError(f"{self._name} cannot hold {shown(job)}: {error}") from error

    def recorded(self) -> list[T]:
        """In a unit test, return the jobs that have been put, oldest first."""
        self._check_in_test("recorded")
        return [
            self._codec.decode(effect.job)
            for effect in self._effects.recorded
            if isinstance(effect, PutJob) and effect.attribute == self._name
        ]


def _encode_key(key: object) -> bytes:
    if not isinstance(key, str | int) or isinstance(key, bool):
        raise MisuseError(f"the key of a timer must be a str or an int, not {shown(key)}")
    return msgpack.encode(key)
