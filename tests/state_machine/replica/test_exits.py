"""No bad call that is the same on all nodes stops a replica, wherever its error arises."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass

import pytest

from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import MARK
from paxos.state_machine import CommandError, Outbox, Timers, TypedStateMachine, command
from state_machine.replicas import replica_of, restarted, run


class UnprintableError(CommandError):
    def __str__(self):
        raise ValueError


@dataclass(frozen=True)
class FrozenError(CommandError):
    code: int = 1


@dataclass
class Checked:
    code: str = ""

    def __post_init__(self):
        exec(self.code, globals())  # noqa: S102 - one of the statements below


class Machine(TypedStateMachine):
    count: int = 0
    names: dict[str, int]
    floats: dict[float, int]
    items: list[int]
    checked: Checked = Checked()
    timers: Timers
    mail: Outbox[str]

    @command
    def plain(self, code: str) -> int:
        exec(code, globals(), {"self": self})  # noqa: S102 - as above
        return self.count

    @command(atomic=True)
    def atomic(self, code: str) -> int:
        return self.plain(code)

    @command
    def later(self, code: str) -> None:
        self.timers.set(1, 0, Machine.plain.call(code))

    @command
    def settled(self, code: str) -> None:
        self.checked.code = code


MISTAKES = [
    *[f"raise {name}" for name in ("SystemExit", "KeyboardInterrupt", "GeneratorExit")],
    *[f"raise {name}" for name in ("StopIteration", "UnprintableError", "FrozenError")],
    f"raise {asyncio.__name__}.CancelledError",
    "raise BaseExceptionGroup('', [SystemExit(), CommandError()])",
    "raise CommandError('\\ud800')",
    "raise FileNotFoundError(2, '')",
    "error = KeyError(); error.__cause__ = error; raise error",
    "error = KeyError(); error.__notes__ = 1; raise error",
    "(lambda again: again(again))(lambda again: again(again))",
    "del self.count",
    "del self.active_version",
    "self.active_version = 'x'",
    "self.other = 1",
    "self.count = 1 << 64",
    "del self.checked.code",
    "self.names['\\ud800'] = 1",
    "self.items.append(self.items)",
    "self.items[::2] = [1, 2]",
    "self.items += [1, 2, 3]; self.items[::-1] = [1]",
    "self.items += [2, 1]; self.items.sort(key=self.items.append)",
    "self.floats[float('nan')] = 1; self.floats.clear(); 1 / 0",
    "self.names['a'] = 1; dict.clear(self.names); 1 / 0",
    "self.items += [1, 2]; self.items[::2] = [3]; list.clear(self.items); 1 / 0",
    "self.timers.set(1 << 64, 0, Machine.plain.call(''))",
    "self.timers.set('\\ud800', 0, Machine.plain.call(''))",
    "self.timers.set(1, float('nan'), Machine.plain.call(''))",
    "self.timers.set(1, 1e30, Machine.plain.call(''))",
    "self.mail.put('x' * 300_000)",
]


@pytest.mark.long
@pytest.mark.parametrize("code", MISTAKES)
def test_the_replica_goes_on(code):
    for method in (Machine.plain, Machine.atomic, Machine.later, Machine.settled):
        replica = replica_of(Machine)
        with suppress(CommandError):
            run(replica, method.call(code))
        objects = replica.machine.objects
        for _ in range(2):
            run(replica, Objects.elapse.call(objects.now, 100, objects.timers_set), MARK)
        assert run(replica, Machine.plain.call("")) == 0
        assert run(restarted(replica), Machine.plain.call("")) == 0
