"""What an operator sees of downtime: in `paxos status`, `paxos timers` and `paxos restore`."""

import asyncio

import pytest

from cli.test_class_mistakes import START, YEAR, running
from paxos.objects import connect
from runtime.event_loop import until, with_threads

pytestmark = pytest.mark.long


async def set_tokens(cluster):
    async with connect(cluster.servers["A"].cluster) as objects:
        await objects.dict[str, int]("tokens").set("short", 1, ttl=600)
        await objects.dict[str, int]("tokens").set("long", 2, ttl=2 * YEAR)
        await objects.queue[str]("jobs").put("wash", delay=600)


@with_threads
async def test_a_gap_fails_the_status_until_it_is_confirmed(tmp_path, capsys, caplog):
    async with running(tmp_path, capsys, "A") as cluster:
        await set_tokens(cluster)
        cluster.offsets["A"] += YEAR
        await until(lambda: "on hold: 2" in caplog.text)
        code, text = await cluster.paxos("status")
        assert (code, "`paxos timers --confirm-gap`" in text) == (1, True)
        code, text = await cluster.paxos("timers", "--confirm-gap")
        assert (code, text.endswith("timers: 2")) == (0, True)
        assert (await cluster.paxos("status"))[0] == 0
        assert "No gap" in (await cluster.paxos("timers", "--confirm-gap"))[1]


@with_threads
async def test_a_gap_is_confirmed_even_before_the_leader_has_noticed_it(tmp_path, capsys):
    async with running(tmp_path, capsys, "A") as cluster:
        await set_tokens(cluster)
        cluster.offsets["A"] += YEAR
        code, text = await cluster.paxos("timers", "--confirm-gap")
        assert (code, text.endswith("timers: 2")) == (0, True)


@pytest.mark.parametrize(("age", "due"), [(0, 0), (3600, 1), (YEAR, 1)])
@with_threads
async def test_a_restore_says_what_is_due(tmp_path, capsys, monkeypatch, age, due):
    backup = str(tmp_path / "backup")
    async with running(tmp_path, capsys, "A") as cluster:
        await set_tokens(cluster)
        await cluster.paxos("backup", backup)
        await asyncio.to_thread(rename_cluster, tmp_path)
        monkeypatch.setattr("time.time", lambda: START + 60 + age)
        code, text = await cluster.paxos("restore", backup, "--node", "A", str(tmp_path / "new"))
    assert code == 0
    assert f"expire at the start: {due}. Timers that will fire: 0." in text
    assert f"will be ready: {due}" in text
    assert ("--confirm-gap" in text) == (age == YEAR)


def rename_cluster(directory):
    (file,) = directory.glob("*.toml")
    file.write_text(file.read_text().replace('cluster = "', 'cluster = "new-'))
