"""`paxos objects`: listing, reading, editing and watching shared objects."""

import json
import signal
import subprocess
import sys
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any
from uuid import UUID

import pytest

from paxos import blocking
from paxos.cli import main
from paxos.objects import ObjectCluster
from runtime.loopback import free_addresses
from support.command_line import told, told_error


@dataclass(frozen=True)
class Point:
    x: int
    y: int


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    file = tmp_path_factory.mktemp("objects") / "cluster.toml"
    with free_addresses(1) as (address,):
        file.write_text(f'cluster = "shop"\nmode = "log"\nnodes.A.address = "{address}"\n')
        with blocking.join(file, "A") as cluster:
            yield cluster, f"paxos://{address}/shop"


@pytest.fixture
def cluster(node, monkeypatch):
    """A cluster without objects, which is the default of the shell."""
    opened, url = node
    monkeypatch.setenv("PAXOS_CLUSTER", url)
    yield opened
    for info in opened.list_objects():
        assert main(["objects", "delete", info.name, "--all"]) == 0


@pytest.fixture
def paxos(capsys):
    """Runs `paxos objects`, checks its exit code, and returns its JSON result or error."""

    def run(*words, code=0):
        assert main(["objects", "--json", *words]) == code
        return told_error(capsys) if code else told(capsys)

    return run


def test_the_list_has_names_types_and_sizes(cluster, paxos, capsys):
    assert paxos() == {"ok": True, "objects": []}
    cluster.dict[str, Point]("places").set("home", Point(1, 2))
    cluster.counter("hits").add(5)
    assert paxos()["objects"][1] == {"name": "places", "type": "dict[str, Point]", "size": 1}
    assert paxos("list") == paxos()
    assert main(["objects"]) == 0
    assert capsys.readouterr().out.splitlines() == [
        "NAME    TYPE              SIZE",
        "hits    counter           1",
        "places  dict[str, Point]  1",
    ]


def test_get_shows_every_kind_of_object_without_its_types(cluster, paxos, capsys):
    cluster.dict[Point, Point]("moves").set(Point(0, 0), Point(1, 2))
    cluster.dict[int, dict[tuple[int, int], bytes]]("tiles").set(7, {(1, 2): b"\xff"})
    cluster.set[str]("seen").add("a")
    cluster.counter("hits").add(-5)
    for job in (3, 1, 2):
        cluster.queue[int]("jobs").put(job)
    assert paxos("get", "moves")["value"] == {'{"x":0,"y":0}': {"x": 1, "y": 2}}
    assert paxos("get", "tiles", "7")["value"] == {"[1,2]": "/w=="}
    assert paxos("get", "seen")["value"] == ["a"]
    assert paxos("get", "seen", "a")["value"] is True
    assert paxos("get", "hits")["value"] == -5
    assert main(["objects", "get", "jobs"]) == 0
    assert capsys.readouterr().out == "[3,1,2]\n"


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "text", "value"),
    [
        (bool, "true", True),
        (str, "true", "true"),
        (str, '"a\\nb"', "a\nb"),
        (str, "", ""),
        (float, "1", 1.0),
        (bytes, "/w==", b"\xff"),
        (int | str | None, "7", 7),
        (int | str | None, "seven", "seven"),
        (list[dict[str, int]], '[{"b": 1, "a": 2}]', [{"a": 2, "b": 1}]),
        (dict[int, set[str]], '{"1": ["b", "a"]}', {1: {"a", "b"}}),
        (tuple[int, ...], "[1, 2]", (1, 2)),
        (Any, '{"a": [1.5, null]}', {"a": [1.5, None]}),
        (UUID, str(UUID(int=1)), UUID(int=1)),
        (Decimal, "1.10", Decimal("1.10")),
        (date, "2030-01-02", date(2030, 1, 2)),
        (datetime, "2030-01-02T03:04:05Z", datetime(2030, 1, 2, 3, 4, 5, tzinfo=UTC)),
    ],
)
def test_set_writes_the_same_value_as_the_python_api(cluster, paxos, kind, text, value):
    config = cluster.dict[str, kind]("config")
    config.set("other", value)
    paxos("set", "config", "flags/beta", text)
    assert config.get("flags/beta") == value
    assert len({*map(json.dumps, paxos("get", "config")["value"].values())}) == 1
    assert config.compare_and_set("flags/beta", value, value)


def test_stats_counts_the_items_that_get_does_not_show(cluster, paxos, capsys):
    jobs = cluster.queue[Point]("jobs")
    for delay in (0, 0, 0, 600, 600, 600):
        jobs.put(Point(1, 2), delay=delay)
    with jobs.take():
        assert len(paxos("get", "jobs")["value"]) == 2
        assert paxos("stats", "jobs")["value"] == {"ready": 2, "delayed": 3, "in_progress": 1}
    assert main(["objects", "stats", "jobs"]) == 0
    assert capsys.readouterr().out == '{"ready":2,"delayed":3,"in_progress":0}\n'


def test_keys_are_parsed_as_their_declared_type(cluster, paxos):
    weights = cluster.dict[tuple[str, float], Point]("weights")
    weights.set(("a", 1.0), Point(1, 2))
    assert paxos("get", "weights", '["a", 1]')["value"] == {"x": 1, "y": 2}
    paxos("delete", "weights", '["a", 1]')
    assert weights.copy() == {}


def test_a_nonfinite_float_is_shown_as_a_json_string(cluster, paxos):
    for text in ("inf", "-inf"):
        cluster.dict[float, list[float]]("limits").set(float(text), [float(text), 1.5])
    assert paxos("get", "limits")["value"] == {"inf": ["inf", 1.5], "-inf": ["-inf", 1.5]}


@pytest.mark.parametrize("name", ["stock", "x is a set[int], not a ?", "it's\n"])
def test_an_action_finds_the_type_without_listing_all_objects(cluster, paxos, monkeypatch, name):
    cluster.dict[str, int](name).set("bolt", 3)
    with monkeypatch.context() as patch:
        patch.delattr(ObjectCluster, "list_objects")
        paxos("set", name, "nut", "4")
        paxos("delete", name, "bolt")
        assert paxos("get", name)["value"] == {"nut": 4}


@pytest.mark.parametrize("ttl", ["600", "10m"])
def test_set_creates_a_dict_of_a_given_type_with_a_ttl(cluster, paxos, ttl):
    paxos("set", "config", "beta", "true", "--type", "dict[str,bool]", "--ttl", ttl)
    config = cluster.dict[str, bool]("config")
    assert config.copy() == {"beta": True}
    assert 500 < config.ttl("beta") <= 600


def test_delete_removes_an_item_or_the_whole_object(cluster, paxos):
    seen = cluster.set[int]("seen")
    seen.add(1)
    seen.add(2)
    paxos("delete", "seen", "1")
    assert seen.copy() == {2}
    paxos("delete", "seen", "--all")
    assert cluster.list_objects() == []


MISTAKES = [
    ("get nothing", "there is no object 'nothing'"),
    ("get report", "`paxos locks`"),
    ("delete nothing --all", "there is no object 'nothing'"),
    ("delete stock", "pass --all"),
    ("delete stock bolt --all", "either name a KEY"),
    ("set nothing a 1", "create a dict with `set --type"),
    ("get stock nut", "'stock' has no key 'nut'"),
    ("delete stock nut", "'stock' has no key 'nut'"),
    ("get hits a", "has no keys"),
    ("delete jobs 0", "has no keys to get or delete"),
    ("set hits a 1", "changes only dicts"),
    ("stats stock", "counts only queues"),
    ("stats hits", "counts only queues"),
    ("stats nothing", "there is no object 'nothing'"),
    ("watch jobs", "cannot be watched"),
    ("set stock bolt many", "VALUE must be JSON of the type int, not 'many'"),
    ("set stock bolt true", "VALUE must be JSON of the type int"),
    ("set stock bolt 99999999999999999999999", "expected int"),
    ("set stock \udcff 1", "KEY must be JSON of the type str"),
    (f"set new a {'[' * 100_000} --type dict[str,Any]", "VALUE must be JSON of the type Any"),
    ("set places home {}", "use Python"),
    ("get maps", "use Python"),
    ("set stock bolt a --type dict[str,str]", "is a dict[str, int], not a dict[str, str]"),
    *((f"set new a 1 --type dict{rest}", "use Python") for rest in ("", "[", "[str]")),
    ("set new a 1 --type dict[str,5]", "objects cannot hold 5"),
    ("set new a 1 --type dict[str,exit()]", "use Python"),
]


def test_a_mistake_is_explained_and_changes_nothing(cluster, paxos):
    cluster.dict[str, int]("stock").set("bolt", 3)
    cluster.dict[str, Point]("places").set("home", Point(1, 2))
    cluster.dict[str, dict[Point, int]]("maps").set("a", {Point(1, 2): 3})
    cluster.counter("hits").add()
    cluster.queue[int]("jobs").put(1)
    before = cluster.list_objects()
    for words, message in MISTAKES:
        assert message in paxos(*words.split(), code=1), words
    assert (cluster.list_objects(), paxos("get", "stock")["value"]) == (before, {"bolt": 3})


def test_options_may_come_before_or_after_the_action(cluster, node, monkeypatch, capsys):
    cluster.counter("hits").add()
    monkeypatch.delenv("PAXOS_CLUSTER")
    options = ["--json", "--cluster", node[1], "--timeout", "30"]
    for words in ([*options, "get", "hits"], ["get", *options, "hits"], ["get", "hits", *options]):
        assert main(["objects", *words]) == 0
        assert told(capsys)["value"] == 1
    monkeypatch.setenv("PAXOS_CLUSTER", node[1])


@pytest.mark.long
def test_watch_prints_a_line_for_each_entry_and_change(cluster):
    stock = cluster.dict[str, int]("stock")
    stock.set("bolt", 3)
    command = [sys.executable, "-m", "paxos", "objects", "watch", "stock"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as watcher:
        try:
            assert json.loads(watcher.stdout.readline()) == {"key": "bolt", "value": 3}
            stock.pop("bolt")
            assert json.loads(watcher.stdout.readline()) == {"key": "bolt", "value": None}
            watcher.send_signal(signal.SIGINT)
            assert watcher.wait() == 0
        finally:
            watcher.kill()


def test_deleting_a_whole_object_says_how_much_it_held(cluster, capsys):
    for key in "abc":
        cluster.dict[str, int]("stock").set(key, 1)
    cluster.set[int]("seen").add(1)
    cluster.counter("hits").add(7)
    cluster.queue[int]("jobs").put(1)
    cluster.queue[int]("jobs").put(2, delay=6000)
    held = {"stock": "3 keys", "seen": "1 item", "hits": "the value 7", "jobs": "2 items"}
    for name, contents in held.items():
        assert main(["objects", "delete", name, "--all"]) == 0
        out, err = capsys.readouterr()
        assert out == ""
        assert f"{name!r}, with {contents}" in err
    assert cluster.list_objects() == []


def test_delete_key_never_deletes_a_whole_object(cluster, capsys):
    stock = cluster.dict[str, int]("stock")
    for key in "ab":
        stock.set(key, 1)
    with pytest.raises(SystemExit, match="2"):  # an unset variable without quotes
        main(["objects", "delete-key", "stock"])
    assert main(["objects", "delete-key", "stock", ""]) == 1
    capsys.readouterr()
    assert main(["objects", "delete-key", "stock", "a"]) == 0
    assert capsys.readouterr() == ("", "")
    assert stock.copy() == {"b": 1}


@pytest.mark.parametrize("words", [[], ["tea", "--all"]])
def test_delete_needs_either_a_key_or_all(cluster, paxos, words):
    stock = cluster.dict[str, int]("stock")
    stock.set("tea", 1)
    assert "pass --all" in paxos("delete", "stock", *words, code=1)
    assert stock.get("tea") == 1
