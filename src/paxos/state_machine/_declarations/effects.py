"""`Timers` and `Outbox`: the attributes through which a command acts outside its own state.

They hold no state, and only record *effects*, which the undo log covers. Once the command is kept,
a *host* applies them to the timers and queues of the shared objects. A machine without a host, as
in a unit test, just accumulates them.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from operator import attrgetter
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

from paxos.errors import MisuseError
from paxos.state_machine._declarations.bookkeeping import bookkeeping_of
from paxos.state_machine._declarations.running import DISGUISED_AS, RUNNING, Running
from paxos.state_machine._types.codecs import Codec
from paxos.state_machine._types.versions import VersionedCodec

type JobCodec = Codec[Any] | VersionedCodec[Any]
"""A classic class has the second kind."""

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)

MAX_BYTES: Final = 256 << 10
"""The size limit of a job, and of a timer. It decides results, so it cannot be configured."""


class SetTimer(NamedTuple):
    attribute: str
    key: bytes
    delay_ms: int
    payload: bytes
    call: object
    """The `Call` as the command passed it, for unit tests."""


class CancelTimer(NamedTuple):
    attribute: str
    key: bytes


class PutJob(NamedTuple):
    attribute: str
    job: bytes


Effect: TypeAlias = SetTimer | CancelTimer | PutJob


def in_fixed_order(effects: list[Effect]) -> list[Effect]:
    """Reorder the effects of a command, so that swapping two unrelated ones changes no state.

    The jobs of one outbox keep their order, and so do timers with the same delay. Of several
    effects on one timer, only the last one matters.
    """
    if len(effects) <= 1:
        return effects
    jobs: list[PutJob] = []
    timers: dict[tuple[str, bytes], SetTimer | CancelTimer] = {}
    for effect in effects:
        if isinstance(effect, PutJob):
            jobs.append(effect)
        else:
            key = (effect.attribute, effect.key)
            timers.pop(key, None)  # so that it moves to the end
            timers[key] = effect
    canceled = [timer for timer in timers.values() if isinstance(timer, CancelTimer)]
    started = [timer for timer in timers.values() if isinstance(timer, SetTimer)]
    return [
        *sorted(canceled),
        *sorted(started, key=attrgetter("delay_ms")),
        *sorted(jobs, key=attrgetter("attribute")),
    ]


class Host(Protocol):
    """What a node provides to these attributes."""

    def now(self) -> datetime:
        """Return the time that the log has recorded."""
        ...

    def check(self, effect: Effect) -> None:
        """Raise `MisuseError` if this effect could not be applied after the running command."""


class Effects:
    """The effects of one machine that have not been applied yet."""

    def __init__(self) -> None:
        self.recorded: list[Effect] = []
        self.host: Host | None = None
        self.test_time = EPOCH
        """The result of `now` without a host."""

        self.clock: Callable[[], datetime] | None = None
        """Returns the time that the log has recorded, if it records any for this machine."""

    def log_time(self) -> datetime:
        """Return the time that the log has recorded, or else that of a unit test."""
        return self.test_time if self.clock is None else self.clock()


def effects_of(machine: object) -> Effects:
    """Return the effects of a typed machine."""
    bookkeeping = bookkeeping_of(machine)
    if not isinstance(bookkeeping.effects, Effects):
        bookkeeping.effects = Effects()
    return bookkeeping.effects


@dataclass(frozen=True, slots=True)
class EffectAttribute:
    """The descriptor of an attribute that is annotated with `Timers` or `Outbox`."""

    name: str
    since: int
    jobs: JobCodec | None
    """The codec of an outbox's jobs, or None for timers."""

    handle_class: type[EffectHandle]
    annotation: Any
    """The whole annotation, with its marks."""

    def __get__(self, machine: object, owner: type) -> EffectAttribute | EffectHandle:
        if machine is None:
            return self
        handle = object.__new__(self.handle_class)
        handle._bind(machine, self)  # pyright: ignore[reportPrivateUsage] - same module
        return handle

    def __set__(self, machine: object, value: object) -> None:
        raise MisuseError(f"{self.name} cannot be assigned: its annotation is all that it needs")


def effect_attributes(cls: type) -> list[EffectAttribute]:
    """Return the `Timers` and `Outbox` attributes of a class. Each subclass has its own copies."""
    members: Mapping[str, object] = vars(vars(cls).get(DISGUISED_AS) or cls)
    return [member for member in members.values() if isinstance(member, EffectAttribute)]


def check_needs_no_objects(cls: type) -> None:
    """Raise `MisuseError` if this class cannot run without the shared objects."""
    attributes = effect_attributes(cls)
    if attributes:
        raise MisuseError(
            f"{cls.__name__}.{attributes[0].name} needs the shared objects: run the class with "
            f"`paxos.objects.join(..., machine={cls.__name__})`. Or pass "
            f"`with_objects({cls.__name__})` to `serve_log`"
        )


class EffectHandle:
    """One attribute of one machine: the base class of `Timers` and `Outbox`."""

    def __init__(self) -> None:
        """Raise `MisuseError`, because an annotation creates the attribute."""
        raise MisuseError("write only the annotation: `timers: Timers`, or `mail: Outbox[str]`")

    def _bind(self, machine: Any, attribute: EffectAttribute) -> None:
        self._attribute = attribute
        self._machine = machine
        self._name = attribute.name
        self._since = attribute.since
        self._running: Running | None = getattr(machine, RUNNING)
