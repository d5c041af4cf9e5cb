"""`paxos node --with` and `paxos call` run the user's own class from the shell."""

import json
import signal
import sys
from collections import Counter, deque
from ipaddress import IPv4Address
from pathlib import Path

import pydantic
import pytest

from deploy.test_manual import set_up_access
from paxos import MisuseError
from paxos.cli import main
from paxos.cli._client.call import _as_encoded, _print_result
from paxos.cli._cluster.call_words import _parse, _parse_call
from paxos.cli._shell.output import Output
from paxos.state_machine import TypedStateMachine, command
from support.hosts import ADMIN, Hosts

SHOP = """
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import NamedTuple

from paxos.state_machine import CommandError, StateMachine, TypedStateMachine, command, query

print("loading")

class OutOfStock(CommandError):
    pass

class Parcel(NamedTuple):
    due: datetime
    label: bytes

class Inventory(TypedStateMachine):
    version = 2
    stock: dict[str, int]

    @command
    def add(self, item: str, count: int = 1) -> int:
        if self.count(item) + count < 0:
            raise OutOfStock(f"too little {item}")
        self.stock[item] = self.count(item) + count
        return self.stock[item]

    @command(since=2)
    def send(self, parcel: Parcel) -> Parcel:
        return parcel

    @query
    def count(self, item: str) -> int:
        return self.stock.get(item, 0)

@dataclass
class Order:
    count: int = 1

class Other(Inventory):
    @command
    def place(self, orders: Order | list[dict[int, Order]], due: datetime | None = None) -> None:
        pass

    @command
    def hold(self, length: timedelta | None) -> None:
        pass

class Echo(StateMachine):
    def apply(self, command):
        return command

    def snapshot(self):
        return []

    def restore(self, chunks):
        pass
"""

CALL = "paxos call --with shop.py:Inventory --timeout 60"


@pytest.fixture
def shop_file(tmp_path, monkeypatch):
    (tmp_path / "shop.py").write_text(SHOP)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))


@pytest.mark.usefixtures("shop_file")
@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("shop.py", "does not name a class"),
        ("shops.py:Inventory", "there is no file shops.py"),
        ("no_shop.state:Inventory", "No module named 'no_shop'"),
        ("shop.py:Parcel", "defines no state machine Parcel"),
        ("shop.py:Echo", "has no typed methods"),
        ("shop.py:Inventory snapshot", "choose from add, count, send"),
        ("shop.py:Inventory add", "the signature is add(item: str, count: int = 1)"),
        ("shop.py:Inventory add tea 1 2", "too many positional arguments"),
        ("shop.py:Inventory add tea many", "count must be JSON of the type int"),
        ("shop.py:Inventory add iten=tea", "has no parameter iten"),
        ("shop.py:Inventory add item=a item=b", "item is given twice"),
        ("shop.py:Inventory add tea --stale", "omit --stale"),
        ("shop.py:Inventory send", "the signature is send(parcel: Parcel)"),
        ("shop.py:Other hold 90", "90 seconds are PT90S"),
        ("shop.py:Inventory add tea co-unt=2", "has no parameter co-unt"),
        ('shop.py:Other place {"cuont":5}', "unknown field `cuont`"),
        ('shop.py:Other place [{"1":{"cuont":5}}]', "unknown field `cuont`"),
        ("shop.py:Other place {} 2030-01-31", "a date and a time, as in"),
    ],
)
def test_a_mistake_is_reported_before_the_cluster_is_needed(words, message, capsys):
    assert main(["call", "--with", *words.split()]) == 1
    assert message in capsys.readouterr().err


@pytest.mark.parametrize(
    ("text", "annotation", "expected"),
    [
        ("True", bool, True),
        ("False", bool, False),
        ("None", int | None, None),
        ("True", str, "True"),
    ],
)
def test_the_constants_of_python_are_accepted_where_a_string_is_not(text, annotation, expected):
    assert _parse("flag", text, annotation) == expected


class Order(pydantic.BaseModel):
    item: str


@pytest.mark.parametrize(
    ("text", "annotation", "value"),
    [
        ("[1]", set[int], {1}),
        ('{"1":2}', Counter[int], Counter({1: 2})),
        ('[{"item":"tea"}]', deque[Order], deque([Order(item="tea")])),
    ],
)
def test_ordinary_types_are_parsed_and_printed_as_json(text, annotation, value, capsys):
    assert repr(_parse("value", text, annotation)) == repr(value)
    _print_result(value, Output())
    assert capsys.readouterr().out.strip() == text


@pytest.mark.parametrize(
    ("text", "annotation"),
    [
        ('{"/a":"192.0.2.1"}', dict[Path, IPv4Address]),
        ('{"Order":{"item":"tea"}}', Order | dict[str, int]),
    ],
)
def test_a_result_is_printed_in_the_form_of_an_argument(text, annotation, capsys):
    class Mirror(TypedStateMachine):
        @command
        def echo(self, value: annotation) -> annotation:
            return value

    call = _parse_call(Mirror.echo, [text])
    _print_result(_as_encoded(_parse("value", text, annotation), call), Output())
    assert capsys.readouterr().out.strip() == text


@pytest.mark.parametrize("annotation", [list[Order], deque[Order]])
def test_an_unknown_field_of_a_model_is_refused(annotation):
    with pytest.raises(MisuseError, match="color"):
        _parse("value", '[{"item": "tea", "color": "red"}]', annotation)


@pytest.mark.usefixtures("shop_file")
def test_without_a_method_all_are_listed(capsys):
    assert main(["call", "--with", "shop.py:Inventory"]) == 0
    assert capsys.readouterr().out.splitlines() == [
        "command add(item: str, count: int = 1) -> int",
        "query   count(item: str) -> int",
        "command send(parcel: Parcel) -> Parcel",
    ]


@pytest.fixture
def hosts(request, tmp_path):
    names = getattr(request, "param", "A")
    with Hosts.of(tmp_path, names) as hosts:
        hosts.path(ADMIN, "shop.py").write_text(SHOP)
        hosts.distribute("shop.py")
        yield hosts


def start(hosts, own="shop.py:Inventory"):
    for node in hosts.settings.nodes:
        hosts.start(node, f"paxos node --node {node} --with {own}")
    hosts.wait_until_healthy()


@pytest.mark.long
@pytest.mark.parametrize("hosts", ["ABC"], indirect=True)
def test_a_class_is_upgraded_and_restored_from_the_shell(hosts):
    parcel = '["2030-01-01T12:00:00Z","dGVh"]'
    start(hosts)
    assert hosts.run(f"{CALL} add tea count=3") == "3\n"
    assert "paxos activate 2" in hosts.refusal(f"{CALL} send '{parcel}'")
    hosts.run("paxos activate 2")

    leader = max(hosts.statuses().values(), key=lambda status: status.leads).node_id
    hosts.stop(leader, by=signal.SIGKILL)
    assert "OutOfStock: too little tea" in hosts.refusal(f"{CALL} add tea -4")
    assert "--with app.py:Inventory" in hosts.refusal(f"paxos node --node {leader}", leader)
    hosts.run(f"paxos backup own.backup --data-dir shop-{leader} --with shop.py:Inventory", leader)

    hosts.restore_as("shop2")
    start(hosts, "shop:Inventory")
    assert json.loads(hosts.run(f"{CALL} count tea --json")) == {"ok": True, "result": 3}
    assert hosts.run(f"{CALL} send '{parcel}'") == f"{parcel}\n"


@pytest.mark.long
def test_a_reader_may_only_query(hosts):
    set_up_access(hosts)
    start(hosts)
    token = hosts.run("paxos tokens create web --role reader").strip()
    assert hosts.run(f"PAXOS_TOKEN={token} {CALL} count tea") == "0\n"
    assert "needs the writer role" in hosts.refusal(f"PAXOS_TOKEN={token} {CALL} add tea")


@pytest.mark.long
def test_a_call_for_another_class_is_not_sent(hosts):
    start(hosts)
    assert "runs Inventory, not Other" in hosts.refusal("paxos call --with shop.py:Other add tea")
    assert hosts.run(f"{CALL} count tea --stale") == "0\n"


def test_a_result_that_json_cannot_hold_is_printed_as_a_string(capsys):
    _print_result({(1, 2): "tea"}, Output())
    assert json.loads(capsys.readouterr().out) == "{(1, 2): 'tea'}"


@pytest.mark.long
def test_a_machine_of_bytes_runs_too(hosts):
    start(hosts, "shop.py:Echo")
    assert "machine  Echo" in hosts.run("paxos backup echo.backup; paxos inspect echo.backup")


class Site(TypedStateMachine):
    @command
    def configure(self, header: str = "", dry_run: bool = False) -> None:
        pass


@pytest.mark.parametrize(
    "text",
    ["max-age=3600", "x-header-name=1", "--force=yes", "a.b=c", "/?header=1", "=", "dry run="],
)
def test_a_string_with_an_equals_sign_is_passed_if_it_resembles_no_parameter(text):
    assert _parse_call(Site.configure, [text]) == Site.configure.call(text)


@pytest.mark.parametrize("name", ["dry-run", "--dry-run", "Dry-Run", "dry-rnu", "-header", "dry"])
def test_a_misspelled_parameter_is_not_passed_as_a_string(name):
    with pytest.raises(MisuseError, match=f"has no parameter {name}"):
        _parse_call(Site.configure, [f"{name}=true"])
