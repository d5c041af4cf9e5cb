"""`paxos objects` with many objects, and with unusual names, keys and values."""

import io
import json
from typing import Any

import pytest
from msgspec.msgpack import encode

from cli.test_dump import contents, reload
from cli.test_objects import cluster, node, paxos
from paxos import MisuseError, blocking
from paxos.cli import main
from paxos.cli._objects.dump_format import MAX_LINE_BYTES, for_terminal, read_lines
from paxos.objects._client.client import ObjectClient
from paxos.objects._machine.machine import Objects

__all__ = ["cluster", "node", "paxos"]


def store(cluster, call):
    """Write as an earlier release could, without the checks of this client."""
    cluster.run_on_loop(cluster.async_cluster.change(call))


@pytest.fixture
def queries(monkeypatch):
    names = []

    async def read(client, call, *, stale=False, real=ObjectClient.read):
        names.append(call.name)
        return await real(client, call, stale=stale)

    monkeypatch.setattr(ObjectClient, "read", read)
    return names


def test_small_objects_of_all_types_share_the_requests_of_a_dump(cluster, paxos, tmp_path, queries):
    for number in range(3):
        cluster.counter(f"hits/{number}").add()
        cluster.dict[str, int](f"carts/{number}").set("bolt", 1)
        cluster.set[str](f"seen/{number}").add("a")
        cluster.queue[str](f"jobs/{number}").put("a")
    queries.clear()
    assert paxos("dump", str(tmp_path / "dump"))["objects"] == 12
    assert queries == ["catalog", "export"]


@pytest.mark.parametrize("page_bytes", [1, 1000, 500_000])
def test_the_size_of_a_page_does_not_change_a_dump(
    cluster, paxos, tmp_path, monkeypatch, page_bytes
):
    cluster.dict[int, Any]("mixed").update({1: b"\xff", 2: None, 3: {(1, 2): 3}, 4: [1.5]})
    cluster.set[bytes]("seen").add(b"a", ttl=6000)
    cluster.counter("hits").add(2)
    jobs = cluster.queue[str]("jobs")
    for item, delay in (("later", 6000), ("first", None), ("second", None)):
        jobs.put(item, delay=delay)
    before = contents(cluster)
    monkeypatch.setattr(Objects, "page_bytes", page_bytes)
    reload(cluster, paxos, tmp_path / "dump")
    assert contents(cluster) == before
    assert cluster.set[bytes]("seen").ttl(b"a") > 5000


def test_a_line_without_an_end_is_refused_before_all_of_it_is_read():
    stream = io.BytesIO(bytes(3 * MAX_LINE_BYTES))
    with pytest.raises(MisuseError, match="line 1: it has over 4 MiB"):
        read_lines(stream, "disk.img")
    assert stream.tell() == MAX_LINE_BYTES + 1


def test_the_longest_line_that_a_dump_can_have_loads(cluster, paxos, tmp_path):
    text = "\0" * 266_000  # JSON takes six bytes for each
    store(cluster, Objects.put.call("notes", "dict[int, str]", encode(1), encode(text)))
    reload(cluster, paxos, tmp_path / "dump")
    assert cluster.dict[int, str]("notes").pop(1) == text


def test_a_dump_for_a_terminal_has_no_control_characters_but_the_same_data():
    line = '{"name":"a\x9b","type":"set[str]","key":"é\u202e\x7f"\t \t}\n'
    shown = for_terminal(line.encode()).decode()
    assert shown == '{"name":"a\\u009b","type":"set[str]","key":"é\\u202e\\u007f"\t \t}\n'
    assert json.loads(shown) == json.loads(line)


def test_keys_with_the_same_text_are_shown_as_pairs(cluster, paxos):
    owners = blocking.Dict[int | str, Any](cluster, "owners")
    owners.update({7: "alice", "7": {1: "bob", "1": "eve"}})
    assert paxos("get", "owners")["value"] == [[7, "alice"], ["7", [[1, "bob"], ["1", "eve"]]]]


@pytest.mark.parametrize("level", [b"\x91", b"\x81\xa1a"])
@pytest.mark.parametrize("depth", [1000, 5000, 80_000])
def test_a_deeply_nested_value_is_shown_or_explained(cluster, capsys, level, depth):
    store(cluster, Objects.put.call("deep", "dict[int, Any]", encode(1), level * depth + b"\x07"))
    code = main(["objects", "get", "deep"])
    printed = capsys.readouterr()
    assert "7" in printed.out if code == 0 else (depth > 5000 and len(printed.err) < 300)


def test_what_is_stored_above_the_limits_can_be_dumped_and_loaded(cluster, paxos, tmp_path):
    store(cluster, Objects.put.call("deep", "dict[int, Any]", encode(1), b"\x91" * 5000 + b"\x07"))
    store(cluster, Objects.put.call("keys", "set[str]", encode("x" * 263_000), b""))
    store(cluster, Objects.add.call("x" * 100_000, "counter", 1))
    before = contents(cluster)
    reload(cluster, paxos, tmp_path / "dump")
    assert contents(cluster) == before


def test_a_long_name_widens_only_its_own_row(cluster, capsys):
    cluster.counter("hits").add()
    cluster.counter("x" * 500).add()
    assert main(["objects", "list"]) == 0
    assert capsys.readouterr().out.splitlines()[1:] == [
        "hits  counter  1",
        f"{'x' * 500}  counter  1",
    ]
