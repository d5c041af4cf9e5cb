"""`paxos backup`, and `paxos inspect` for backups."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Generator
from pathlib import Path

import pytest
from msgspec import structs

from paxos.cli import main
from paxos.objects._node.combined import with_objects
from paxos.runtime import LogClient, serve_log, write_cluster_file
from paxos.runtime._backup.format import write_backup
from paxos.state_machine._classes.key_values import KeyValues
from runtime.backup.test_backup import counts_in
from runtime.backup.test_backup_file import ABOUT
from runtime.backup.test_backup_warnings import JOBS, run_schedule
from runtime.backup.test_rescue import damage, entry, run_log, write_votes
from runtime.event_loop import with_threads
from runtime.log_loopback import Ledger, LogLoopback, log_loopback
from support.command_line import Capture, told, told_error
from support.ledger import ClassicLedger


@pytest.fixture
def shop(tmp_path: Path) -> Generator[LogLoopback]:
    """A log of one node, and its cluster file."""
    with log_loopback(tmp_path, "A") as made:
        write_cluster_file(tmp_path / "cluster.toml", made.cluster)
        yield made


@with_threads
async def test_a_running_cluster_is_backed_up_and_the_backup_described(
    shop: LogLoopback, capsys: Capture
) -> None:
    file, cluster = str(shop.root / "backup"), str(shop.root / "cluster.toml")
    async with (
        serve_log(shop.cluster, shop.data_dir("A"), with_objects(KeyValues)),
        LogClient(shop.cluster) as client,
    ):
        await client.call(KeyValues.put.call("tea", "hot"))
        assert await asyncio.to_thread(main, ["backup", file, "--cluster", cluster, "--json"]) == 0
    written = told(capsys)
    assert (written["cluster"], written["machine"]) == ("shop", "KeyValues")
    assert written["cluster_id"] == client.cluster_id
    assert main(["inspect", file, "--json"]) == 0
    assert told(capsys) == written
    assert main(["inspect", file]) == 0
    assert capsys.readouterr().out.startswith("sound: all slots below ")


@with_threads
async def test_a_directory_of_records_is_backed_up_without_its_class(shop: LogLoopback) -> None:
    async with shop.serve("A"), shop.client() as client:
        await client.call(Ledger.add.call("tea"))
    file = shop.root / "backup"
    assert main(["backup", str(file), "--data-dir", str(shop.data_dir("A"))]) == 0
    assert counts_in(file) == {"tea": 1}


@with_threads
async def test_backing_up_a_data_directory_needs_its_classic_class(
    shop: LogLoopback, capsys: Capture
) -> None:
    file, directory = str(shop.root / "backup"), str(shop.data_dir("A"))
    async with shop.serve("A", ClassicLedger), shop.client() as client:
        await client.call(Ledger.add.call("tea"))
    assert main(["backup", file, "--data-dir", directory]) == 1
    assert "--with my.py:Ledger" in capsys.readouterr().err
    own = shop.root / "own.py"
    own.write_text("from support.ledger import ClassicLedger\n")
    assert main(["backup", file, "--data-dir", directory, "--with", f"{own}:ClassicLedger"]) == 0
    assert "no acknowledged write is missing" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (["--data-dir", ".", "--node", "A"], "a data directory belongs to a single node"),
        (["--with", "own.py:Own"], "a running node already has its state machine class"),
        (["--salvage"], "name it with --data-dir"),
        (["--no-heap-checks"], "name it with --data-dir"),
        (["--data-dir", "."], "is not the data directory of a log node"),
    ],
)
def test_wrong_arguments_of_backup_are_refused(
    arguments: list[str], reason: str, tmp_path: Path, capsys: Capture
) -> None:
    assert main(["backup", str(tmp_path / "backup"), *arguments, "--json"]) == 1
    assert reason in told_error(capsys)
    assert not [*tmp_path.iterdir()]


@pytest.mark.long
@with_threads
async def test_a_backup_is_restored_under_a_new_name(shop: LogLoopback, capsys: Capture) -> None:
    file, cluster = str(shop.root / "backup"), shop.root / "cluster.toml"
    async with (
        serve_log(shop.cluster, shop.data_dir("A"), with_objects(KeyValues)),
        LogClient(shop.cluster) as client,
    ):
        await client.call(KeyValues.put.call("tea", "hot"))
    assert main(["backup", file, "--data-dir", str(shop.data_dir("A"))]) == 0
    capsys.readouterr()
    command = ["restore", file, str(shop.root / "new"), "--node", "A", "--cluster", str(cluster)]
    assert main([*command, "--json"]) == 1
    assert 'such as cluster = "shop-2"' in told_error(capsys)
    new = shop.with_cluster(name="shop-2").cluster
    write_cluster_file(cluster, new)
    assert main([*command, "--json"]) == 0
    assert told(capsys)["backup"]["cluster"] == "shop"
    directory, make = shop.root / "new", with_objects(KeyValues)
    async with serve_log(new, directory, make, node_id="A"), LogClient(new) as client:
        assert await client.ask(KeyValues.get.call("tea")) == "hot"


def back_up_ledgers(root: Path, names: str, *options: str) -> int:
    own = root / "own.py"
    own.write_text("from support.ledger import ClassicLedger as Ledger\n")
    directories = [f"--data-dir={root / name}" for name in names]
    return main(["backup", str(root / "backup"), *directories, f"--with={own}:Ledger", *options])


@pytest.mark.parametrize(("names", "has_quorum"), [("A", False), ("AB", True)])
def test_a_backup_of_directories_says_whether_writes_may_be_missing(
    names: str, has_quorum: bool, tmp_path: Path, capsys: Capture
) -> None:
    run_log(tmp_path, 2)
    assert back_up_ledgers(tmp_path, names) == 0
    text = capsys.readouterr().out
    assert ("no acknowledged write is missing" in text) == has_quorum
    assert ("writes may be missing" in text) != has_quorum


def test_a_damaged_directory_is_backed_up_only_with_salvage(
    tmp_path: Path, capsys: Capture
) -> None:
    run_log(tmp_path, 8, "A")
    damage(tmp_path / "A", "segment-*", b"<5>")
    assert back_up_ledgers(tmp_path, "A", "--json") == 1
    assert "--salvage" in told_error(capsys)
    assert back_up_ledgers(tmp_path, "A", "--salvage", "--json") == 0
    result = told(capsys)
    assert (result["chosen_below"], result["known_below"], result["has_quorum"]) == (5, 8, False)
    assert (len(result["damage"]), result["differences"]) == (1, [])


@pytest.mark.parametrize(
    ("chosen_below", "said"), [(2, ""), (1, "last entry"), (0, "last 2 entries")]
)
def test_entries_that_may_not_have_been_chosen_are_mentioned(
    chosen_below: int, said: str, tmp_path: Path, capsys: Capture
) -> None:
    write_votes(tmp_path, "A", (1, [entry("tea"), entry("milk")], chosen_below))
    assert back_up_ledgers(tmp_path, "A") == 0
    assert main(["inspect", str(tmp_path / "backup")]) == 0
    found = re.findall(r"includes the (last .*?), which", capsys.readouterr().out)
    assert found == ([said, said] if said else [])


def test_heaps_are_checked_unless_the_option_says_otherwise(tmp_path: Path) -> None:
    run_schedule(tmp_path, JOBS)
    own = tmp_path / "own.py"
    own.write_text("from replay.machines import Schedule\n")
    file = tmp_path / "backup"
    command = ["backup", str(file), f"--data-dir={tmp_path}/A", f"--with={own}:Schedule"]
    assert main(command) == 0
    assert b"ship" not in file.read_bytes()
    assert main([*command, "--no-heap-checks"]) == 0
    assert b"ship" in file.read_bytes()


@with_threads
async def test_only_the_named_node_provides_the_backup(tmp_path: Path) -> None:
    with log_loopback(tmp_path, "A", joining="D") as log:
        write_cluster_file(tmp_path / "cluster.toml", log.cluster)
        command = ["backup", str(tmp_path / "backup"), f"--cluster={tmp_path}/cluster.toml"]
        async with log.serving("A"):
            assert await asyncio.to_thread(main, [*command, "--node=D", "--timeout=1"]) != 0
            assert await asyncio.to_thread(main, [*command, "--node=A", "--timeout=60"]) == 0


def test_a_restore_says_what_else_to_do(tmp_path: Path, capsys: Capture) -> None:
    write_backup(tmp_path / "backup", ABOUT, [b"state"])
    with log_loopback(tmp_path, "ABC", joining="D") as log:
        write_cluster_file(tmp_path / "cluster.toml", log.with_cluster(name="shop-2").cluster)
    paths = [str(tmp_path / "backup"), str(tmp_path / "new")]
    assert main(["restore", *paths, "--node=B", f"--cluster={tmp_path}/cluster.toml"]) == 0
    text = capsys.readouterr().out
    assert 'Stop all nodes of "shop"' in text
    assert "Restore A, C from" in text


@pytest.mark.parametrize(
    ("restored", "kept", "cluster", "warns"),
    [
        ("backup", f"backup.{'b' * 16}", "shop", True),
        ("backup", f"backup.{'b' * 16}.2", "renamed", True),
        ("backup", "backup.unknown", "shop", True),
        ("monday", f"sunday.{'b' * 16}", "shop", True),
        (f"backup.{'a' * 16}", f"backup.{'b' * 16}", "renamed", True),
        ("backup", f"backup.{'a' * 16}", "shop", False),
        ("backup", f"unrelated.{'b' * 16}", "other", False),
        (f"backup.{'a' * 16}", "backup", "shop", False),
    ],
)
def test_a_restore_describes_its_backup_and_the_kept_files_of_other_cluster_ids(
    tmp_path: Path, capsys: Capture, restored: str, kept: str, cluster: str, warns: bool
) -> None:
    ours = structs.replace(ABOUT, cluster="shop", cluster_id="a" * 16, taken_at=86400)
    size = write_backup(tmp_path / restored, ours, [b"state"]).size
    kept_id = "a" * 16 if "aaaa" in kept else "b" * 16
    other = structs.replace(ours, cluster=cluster, cluster_id=kept_id, taken_at=0)
    write_backup(tmp_path / kept, other, [b"more state"])
    with log_loopback(tmp_path, "A") as log:
        write_cluster_file(tmp_path / "cluster.toml", log.with_cluster(name="shop-2").cluster)
    paths = [str(tmp_path / restored), str(tmp_path / "new")]
    assert main(["restore", *paths, "--node=A", f"--cluster={tmp_path}/cluster.toml"]) == 0
    out, err = capsys.readouterr()
    assert f"taken 1970-01-02 00:00:00 UTC, {size} bytes" in out
    assert (f"{kept} has another cluster ID" in err, "taken 1970-01-01" in err) == (warns, warns)
