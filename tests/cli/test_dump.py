"""`paxos objects dump` and `load`, and the actions on jobs."""

import errno
import io
import json
import os
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest

from cli.test_objects import Point, cluster, node, paxos
from paxos import MisuseError
from paxos.cli import main
from paxos.cli._objects import dump
from paxos.cli._objects import export as _export
from paxos.cli._objects.dump_format import Line, encode_lines, read_lines
from paxos.objects._machine.machine import Objects

__all__ = ["cluster", "node", "paxos"]

WHOLE = Path(__file__).parent / "fixtures" / "dump-2.jsonl"

VALUES = [
    *(None, True, 2**64 - 1, -(2**63), 1.0, -0.0, 1e300, float("nan"), float("inf")),
    *("", "é\n\u2028", b"\xff", datetime(2030, 1, 2, tzinfo=UTC), {1: 2}, {"a": [1.5, None]}),
]


def contents(cluster):
    """Return everything that a node stores of the objects, except numbers and deadlines."""
    objects = cluster._inner.server.replica.machine.objects.objects
    return {
        name: (it.kind, [*it.entries.values()], [*it.attempts.values()], [*it.delayed.values()])
        if it.kind.startswith("queue")
        else (it.kind, [*it.entries.items()])
        for name, it in dict.items(objects)
    }


def reload(cluster, paxos, file):
    paxos("dump", str(file))
    for info in cluster.list_objects():
        paxos("delete", info.name, "--all")
    return paxos("load", str(file))


@pytest.mark.long
def test_loading_a_dump_gives_equal_contents(cluster, paxos, tmp_path):
    for number, value in enumerate(VALUES):
        cluster.dict[int, Any]("values").set(number, value)
        cluster.queue[Any]("items").put(value)
    cluster.dict[Point, dict[Point, int]]("places").set(Point(1, 2), {Point(3, 4): 5})
    cluster.set[bytes]("seen").add(b"\xff", ttl=6000)
    cluster.counter("hits").add(0, ttl=6000)
    for key in "abc":
        cluster.dict[str, bytes]("large").set(key, bytes(256 * 1024), ttl=6000)
    cluster.set[int]("empty").add(1)
    cluster.set[int]("empty").discard(1)
    for options in ({"retry_delay": 6000}, {}):
        jobs = cluster.queue[str]("jobs", **options)
        jobs.put("fails")
        with pytest.raises(ZeroDivisionError), jobs.take_with_attempt():
            _ = 1 / 0
    before = contents(cluster)
    assert reload(cluster, paxos, tmp_path / "dump") == {"ok": True, "objects": 8}
    assert contents(cluster) == before
    left = [
        cluster.set[bytes]("seen").ttl(b"\xff"),
        cluster.counter("hits").ttl(),
        cluster.dict[str, bytes]("large").ttl("c"),
        jobs.jobs("delayed")[0].ready_in,
    ]
    assert left == [pytest.approx(5700, abs=301)] * 4


@pytest.mark.long
def test_a_dump_omits_ephemeral_keys_and_saves_running_jobs_as_ready(cluster, paxos, tmp_path):
    cluster.dict[str, int]("alive").set("worker", 1, ephemeral=True)
    jobs = cluster.queue[str]("jobs")
    jobs.put("running")
    jobs.put("next")
    with jobs.take_with_attempt():
        paxos("dump", str(tmp_path / "dump"))
    cluster.dict[str, int]("alive").pop("worker")
    assert [*map(json.loads, (tmp_path / "dump").read_text().splitlines())] == [
        {"name": "alive", "type": "dict[str, int]"},
        {"name": "jobs", "type": "queue[str]", "value": "running"},
        {"name": "jobs", "type": "queue[str]", "value": "next"},
    ]


@pytest.mark.long
def test_a_dump_of_release_0_5_0_loads(cluster, paxos):
    paxos("load", str(Path(__file__).parent / "fixtures" / "dump-1.jsonl"))
    assert cluster.dict[str, Point]("places").copy() == {"home": Point(1, 2)}
    assert cluster.dict[bytes, bytes]("raw").copy() == {b"\xff": b"\0"}
    assert cluster.set[str]("seen").copy() == {"é"}
    assert cluster.counter("hits").get() == 7
    assert ("empty", "set[int]") in [(info.name, info.type) for info in cluster.list_objects()]
    (ready,) = cluster.queue[str]("jobs").jobs("ready")
    (delayed,) = cluster.queue[str]("jobs").jobs("delayed")
    assert (ready.item, ready.attempts, delayed.item) == ("failed once", 1, "later")
    left = [cluster.dict[bytes, bytes]("raw").ttl(b"\xff"), delayed.ready_in]
    assert left == [pytest.approx(86400, abs=3600)] * 2


def test_a_dump_can_go_through_a_pipe(cluster, capsys, monkeypatch):
    cluster.counter("hits").add(7)
    jobs = cluster.queue[str]("jobs")
    jobs.put("first")
    jobs.put("second")
    assert main(["objects", "dump", "-"]) == 0
    text = capsys.readouterr().out
    assert text == WHOLE.with_name("dump-3.jsonl").read_text()
    cluster.counter("hits").delete()
    jobs.delete()
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
    assert main(["objects", "load", "-"]) == 0
    assert cluster.counter("hits").get() == 7
    assert [job.item for job in jobs.jobs()] == ["first", "second"]


@pytest.mark.parametrize("text", [b"", b"\n", b" \t\r\n\n"])
def test_the_blank_output_of_a_failed_dump_is_refused(text, paxos, monkeypatch):
    reader, writer = os.pipe()
    os.write(writer, text)
    os.close(writer)
    with os.fdopen(reader) as pipe:
        monkeypatch.setattr(sys, "stdin", pipe)
        assert "is empty" in paxos("load", "-", code=1)


def test_the_dump_of_an_empty_cluster_loads(cluster, paxos, tmp_path, monkeypatch):
    assert reload(cluster, paxos, tmp_path / "dump")["objects"] == 0
    with (tmp_path / "dump").open() as redirected:
        monkeypatch.setattr(sys, "stdin", redirected)
        assert paxos("load", "-")["objects"] == 0


def dump_of(names):
    lines = [Line(name, "queue[int]", value=number) for number, name in enumerate(names)]
    return b"".join(encode_lines(lines)).splitlines(keepends=True)


@pytest.mark.parametrize("names", ["", "a", "abc", "aab", "abbbcc"])
def test_a_script_finds_exactly_one_entry_in_each_line(names):
    entries = list(map(json.loads, dump_of(names)))
    assert entries == [
        {"name": name, "type": "queue[int]", "value": number} for number, name in enumerate(names)
    ]


@pytest.mark.parametrize("names", ["a", "abc", "abbc"])
def test_a_dump_that_is_cut_at_any_byte_is_refused(names):
    whole = b"".join(dump_of(names)).rstrip()
    for length in range(1, len(whole)):
        for part in (whole[:length], whole + b"\n" + whole[:length]):
            with pytest.raises(MisuseError, match="Nothing was loaded"):
                read_lines(io.BytesIO(part), "dump")


@pytest.mark.parametrize("names", ["abc", "aabc", "abbc", "abcc", "aabbcc"])
def test_any_objects_can_be_removed_from_a_dump_as_advised(names):
    for kept in ("a", "b", "c", "ab", "ac", "bc"):
        texts = [text for text in dump_of(names) if json.loads(text)["name"] in kept]
        if "c" not in kept:
            texts = [text.replace(b"\t", b"") for text in texts]
        assert len(read_lines(io.BytesIO(b"".join(texts)), "dump")) == len(texts)


def test_nothing_is_loaded_from_the_first_lines_of_a_dump(cluster, paxos, tmp_path):
    (tmp_path / "dump").write_text("\n".join(WHOLE.read_text().splitlines()[:-1]))
    assert "is incomplete" in paxos("load", str(tmp_path / "dump"), code=1)
    assert cluster.list_objects() == []


EDITS = {
    "sorted": (sorted, 2),
    "reformatted": (lambda lines: [json.dumps(json.loads(line)) for line in lines], 2),
    "without the first entry": (lambda lines: lines[1:], 2),
    "shortened as advised": (lambda lines: [lines[0].replace("\t", "")], 1),
    "extended": (lambda lines: [*lines, json.dumps(STOCK)], 3),
    "joined": (lambda lines: lines + [line.replace("hits", "more") for line in lines], 3),
}


@pytest.mark.usefixtures("cluster")
@pytest.mark.parametrize(("edit", "count"), EDITS.values(), ids=EDITS)
def test_an_edited_dump_loads(paxos, tmp_path, edit, count):
    (tmp_path / "dump").write_text("\n".join(edit(WHOLE.read_text().splitlines())))
    assert paxos("load", str(tmp_path / "dump"))["objects"] == count


def test_an_interrupted_dump_leaves_the_earlier_file(tmp_path):
    file = tmp_path / "dump"
    file.write_text("earlier")

    def fill_the_disk():
        yield b"a first line\n"
        raise OSError(errno.ENOSPC, "No space left on device")

    with pytest.raises(MisuseError, match="No space left"):
        dump._replace_file(file, fill_the_disk())
    assert [path.read_text() for path in tmp_path.iterdir()] == ["earlier"]


def test_a_dump_keeps_the_mode_of_its_file_and_follows_a_link(cluster, paxos, tmp_path):
    cluster.counter("hits").add()
    file = tmp_path / "dump"
    file.touch()
    file.chmod(0o640)
    (tmp_path / "link").symlink_to(file)
    paxos("dump", str(tmp_path / "link"))
    assert "hits" in file.read_text()
    assert file.stat().st_mode & 0o777 == 0o640


@pytest.mark.parametrize(
    ("kind", "written", "key"),
    [(float, 1, 1.0), (UUID, "AB" * 16, UUID("ab" * 16))],
)
def test_a_manually_added_key_in_a_dump_is_readable_after_loading(
    cluster, paxos, tmp_path, kind, written, key
):
    seen = cluster.set[kind]("seen")
    (tmp_path / "dump").write_text(json.dumps({"name": "seen", "type": seen.kind, "key": written}))
    paxos("load", str(tmp_path / "dump"))
    assert seen.contains(key)


STOCK = {"name": "stock", "type": "dict[str, int]", "key": "bolt", "value": 3}
INVALID = {
    "{": "truncated",
    json.dumps(STOCK | {"type": "dict[str, str]"}): "in an earlier line",
    json.dumps(STOCK | {"name": "other", "type": "list[int]"}): "is not the type of",
    json.dumps(STOCK | {"value": "three"}): "cannot decode a int",
    json.dumps(STOCK | {"value": 2**70}): "line 2",
    json.dumps(STOCK | {"value_msgpack": "Aw=="}): "needs key and value",
    json.dumps(STOCK | {"delay": 1}): "needs key and value",
    json.dumps(STOCK | {"ttl": 0}): "`ttl` must be a positive",
    json.dumps(STOCK | {"tll": 1}): "unknown field",
    json.dumps(STOCK | {"key": "x" * 300_000}): "the cluster allows",
    '{"name": "a", "type": "dict[str,int]"}': "as 'dict[str, int]'",
    '{"name": "a", "type": "set[str, int]"}': "as 'set[str]'",
    '{"name": "a", "type": "dict"}': "is not the type of",
    '{"name": "a", "type": "counter[int]", "value": 1}': "is not the type of",
    '{"name": "a", "type": "counter"}': "needs value",
    '{"name": "a", "type": "counter", "value": 1.5}': "64-bit integer",
    '{"name": "a", "type": "queue[Job]", "value_msgpack": ""}': "truncated",
    '{"name": "a", "type": "queue[int]", "value": 1, "attempts": -1}': "attempts",
}


@pytest.mark.parametrize("line", INVALID, ids=range(len(INVALID)))
def test_load_reports_an_invalid_line_and_loads_nothing(cluster, paxos, tmp_path, line):
    (tmp_path / "dump").write_text(f"{json.dumps(STOCK)}\n{line}\n")
    error = paxos("load", str(tmp_path / "dump"), code=1)
    assert ("line 2" in error, INVALID[line] in error) == (True, True), error
    assert cluster.list_objects() == []


def test_nothing_is_loaded_if_one_of_the_objects_exists(cluster, paxos, tmp_path):
    cluster.counter("hits").add()
    (tmp_path / "dump").write_text(
        f'{json.dumps(STOCK)}\n\n{{"name": "hits", "type": "counter", "value": 5}}'
    )
    error = paxos("load", str(tmp_path / "dump"), code=1)
    assert "'hits' exists" in error
    assert r"tr -d '\t'" in error
    assert [info.name for info in cluster.list_objects()] == ["hits"]


@pytest.mark.long
def test_the_shell_shows_workers_and_cancels_and_requeues_jobs(cluster, paxos):
    jobs = cluster.queue[str]("jobs")
    jobs.put("running")
    jobs.put("unwanted")
    cluster.queue[str]("dead").put("failed")
    with jobs.take():
        running, waiting = paxos("jobs", "jobs")["jobs"]
        (worker,) = paxos("stats", "jobs")["workers"]
    assert (running["item"], running["pid"], worker["pid"]) == ("running", *[os.getpid()] * 2)
    assert paxos("jobs", "jobs", "--state", "delayed")["jobs"] == []
    paxos("cancel", "jobs", waiting["id"])
    assert "no waiting job" in paxos("cancel", "jobs", waiting["id"], code=1)
    assert "no object 'jbos'" in paxos("requeue", "dead", "jbos", code=1)
    assert paxos("requeue", "dead", "jobs")["value"] == {"moved": 1}
    assert jobs.copy() == ["failed"]


TWO_ENTRIES = (
    '{"name":"stock","type":"dict[str, int]","key":"thé","value":1}\r\n',
    '{"name":"hits","type":"counter","value":7}\r\n',
)


def test_dumps_with_a_byte_order_mark_load_even_if_concatenated(cluster, paxos, tmp_path):
    file = tmp_path / "dump"
    file.write_bytes(b"".join(line.encode("utf-8-sig") for line in TWO_ENTRIES))
    paxos("load", str(file))
    assert cluster.dict[str, int]("stock").copy() == {"thé": 1}
    assert cluster.counter("hits").get() == 7


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("mark", ["", "\ufeff"])
def test_a_dump_in_utf_16_is_refused_by_name(cluster, capsys, tmp_path, encoding, mark):
    file = tmp_path / "dump"
    file.write_bytes("".join((mark, *TWO_ENTRIES)).encode(encoding))
    assert main(["objects", "load", str(file)]) == 1
    error = capsys.readouterr().err
    assert "is in UTF-16" in error
    assert "`paxos objects dump FILE`" in error
    assert cluster.list_objects() == []


def test_a_dump_is_one_point_in_the_log(cluster, paxos, tmp_path, monkeypatch):
    accounts = [cluster.counter(name) for name in "ab"]
    for account in accounts:
        account.add(50)

    def then_transfer(*page, convert=_export._lines_of_small):
        accounts[0].add(-1)
        accounts[1].add(1)
        return convert(*page)

    monkeypatch.setattr(Objects, "page_items", 1)
    monkeypatch.setattr(_export, "_lines_of_small", then_transfer)
    paxos("dump", str(tmp_path / "dump"))
    lines = (tmp_path / "dump").read_text().splitlines()
    assert sum(json.loads(line)["value"] for line in lines) == 100


@pytest.mark.parametrize(
    ("earlier", "is_kept"),
    [
        ('{"name":"hits","type":"counter","value":1}\n', False),
        ('{"name":"other","type":"counter","value":1}\n', True),
        ('{"name":"empty","type":"set[int]","key":1}\n', True),
        ("my notes\n", True),
        ("", False),
    ],
)
def test_a_dump_keeps_an_unrelated_file(cluster, tmp_path, earlier, is_kept):
    cluster.counter("hits").add(2)
    cluster.set[int]("empty").add(1)
    cluster.set[int]("empty").discard(1)
    (tmp_path / "dump").write_text(earlier)
    assert main(["objects", "dump", str(tmp_path / "dump")]) == 0
    assert [file.read_text() for file in tmp_path.glob("*.kept")] == [earlier] * is_kept
