"""Each kind of edit and of nondeterminism either keeps the data, or is refused."""

import sys
from dataclasses import dataclass
from itertools import count
from types import ModuleType

import pytest

from divergence.banks import deployment
from paxos._engine.divergence.replay import ChangedReplayError, LostCommandError
from runtime.event_loop import in_event_loop

pytestmark = pytest.mark.long

SOURCE = """
import contextlib, datetime, importlib, itertools, os, random, secrets, time, uuid
from typing import Annotated
from msgspec import Meta
from paxos.state_machine import TypedStateMachine, command, query

serials = itertools.count()
sent_mail = []

class Name(str):
    def __hash__(self):  # as with another PYTHONHASHSEED
        return (ord(self) + PROCESS) % 8

def fits():
    with contextlib.suppress(Exception):
        return bool(bytes(1 << 60 if PROCESS % 2 else 1))

class Bank(TypedStateMachine):
    runs_on_every_node = True
    cents: dict[str, str]
    fee: int = {fee}

    @command
    def {name}(self, owner: str, {parameters}) -> str | None:
        self.cents[owner] = str(({value}, self.fee))
        return self.cents[owner] if RETURNS else None

    @query
    def balance(self, owner: str) -> str:
        return self.cents.setdefault(owner, "")
"""

KEPT = "kept"
REFUSED = "refused"


@dataclass(frozen=True)
class Code:
    name: str = "put"
    parameters: str = "cents: int = 5"
    value: str = "cents"
    fee: int = 0
    is_command: bool = True

    def load(self, process, returns, monkeypatch):
        """Import the class, as a new process would."""
        module = ModuleType(f"bank_{process}")
        monkeypatch.setitem(sys.modules, module.__name__, module)
        vars(module).update(PROCESS=process, RETURNS=returns)
        source = SOURCE.format(**vars(self))
        exec(source if self.is_command else source.replace("@command", ""), vars(module))  # noqa: S102 - the text above
        return module.Bank


EDITS = {
    "nothing": (Code(), KEPT),
    "rename": (Code(name="deposit"), REFUSED),
    "remove": (Code(is_command=False), REFUSED),
    "rename a parameter": (Code(parameters="amount: int", value="amount"), KEPT),
    "remove a parameter": (Code(parameters="", value="1"), REFUSED),
    "required parameter": (Code(parameters="cents: int, tip: int"), REFUSED),
    "unused parameter": (Code(parameters="cents: int, tip: int = 1"), KEPT),
    "used parameter": (Code(parameters="cents: int, tip: int = 1", value="cents + tip"), REFUSED),
    "tight bound": (Code(parameters="cents: Annotated[int, Meta(le=4)]"), REFUSED),
    "loose bound": (Code(parameters="cents: Annotated[int, Meta(le=9)]"), KEPT),
    "default of a parameter": (Code(parameters="cents: int = 6"), KEPT),
    "default of an attribute": (Code(fee=1), REFUSED),
    "body": (Code(value="2 * cents"), REFUSED),
    "failing body": (Code(value="cents // 0"), REFUSED),
    "other type": (Code(parameters="cents: str"), REFUSED),
    "wider type": (Code(parameters="cents: float"), REFUSED),
}

NONDETERMINISM = {
    "time.time_ns()": REFUSED,
    "datetime.datetime.now()": REFUSED,
    "random.random()": REFUSED,
    "uuid.uuid4()": REFUSED,
    "secrets.token_bytes()": REFUSED,
    "list(set(map(Name, 'abcd'))), hash(Name('a'))": REFUSED,
    "id(serials)": REFUSED,
    "repr(fits)": REFUSED,
    "os.environ.get('A_SETTING_OF_THE_HOST', PROCESS)": REFUSED,
    "fits()": REFUSED,
    "importlib.import_module('os' if PROCESS < 3 else 'not_installed').sep": REFUSED,
    "sent_mail.append(owner)": KEPT,
    "next(serials)": REFUSED,
    "[a + b + c for a, b, c in [sorted([0.1, 0.2, 0.3], reverse=PROCESS % 2)]]": REFUSED,
    "round(2.5) if PROCESS < 3 else 3": REFUSED,  # an upgraded library
}

PROCEDURES = ["stop", "kill", "rolling"]


async def deploy(root, monkeypatch, old, new, procedure, returns):
    """Run `old` in the processes from 0 on, and `new` in those from 3 on. Return the outcome."""
    node_ids = "ABC" if procedure == "rolling" else "A"
    snapshot_entries = 12 if old == new else 10_000  # a snapshot would hide an initial value
    async with deployment(root, node_ids, snapshot_entries=snapshot_entries) as nodes:
        for process, node_id in enumerate(node_ids):
            bank = old.load(process, returns, monkeypatch)
            await nodes.start(node_id, bank)
        async with nodes.log.client() as client:
            for number in range(12):
                await client.call(bank.put.call(f"owner {number}"))
            await client.ask(bank.balance.call("nobody"))
        await nodes.settle()
        acknowledged = nodes.balances("A")
        for process, node_id in zip(count(3), node_ids):
            await (nodes.kill_all() if procedure == "kill" else nodes.stop(node_id))
            try:
                await nodes.start(node_id, new.load(process, returns, monkeypatch))
                await nodes.settle()
                if nodes.servers[node_id].world.is_closed:  # after a kill, the refusal comes later
                    await nodes.stop(node_id)
            except LostCommandError, ChangedReplayError:
                return REFUSED
        assert nodes.errors == []
        assert [nodes.balances(node_id) for node_id in node_ids] == [acknowledged] * len(node_ids)
        return KEPT


@pytest.mark.parametrize("returns", [True, False])
@pytest.mark.parametrize("procedure", PROCEDURES)
@pytest.mark.parametrize("edit", EDITS)
@in_event_loop
async def test_no_edit_changes_data_silently(tmp_path, monkeypatch, edit, procedure, returns):
    new, expected = EDITS[edit]
    assert await deploy(tmp_path, monkeypatch, Code(), new, procedure, returns) == expected


@pytest.mark.parametrize("returns", [True, False])
@pytest.mark.parametrize("procedure", PROCEDURES)
@pytest.mark.parametrize("value", NONDETERMINISM)
@in_event_loop
async def test_no_nondeterminism_is_silent(tmp_path, monkeypatch, value, procedure, returns):
    code = Code(value=value)
    outcome = await deploy(tmp_path, monkeypatch, code, code, procedure, returns)
    assert outcome == NONDETERMINISM[value]
