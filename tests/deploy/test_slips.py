"""Each procedure of the manual with its likeliest slips, on real processes.

After a slip, a test does only what a message says. It must end with a working cluster that has
every acknowledged write. `test_manual.py` has more slips of backups and of access control.
"""

import shutil
from dataclasses import replace

import pytest

from deploy.mixed_hosts import MixedHosts
from deploy.test_manual import (
    ACCESS,
    BACK_UP,
    CERTS,
    MERGE,
    RESTORE,
    SALVAGE,
    TRANSFER,
    WAIT,
    for_node,
    set_up_access,
)
from docs.manual import advice_in
from paxos._engine.reports.advice import NEEDS_QUORUM
from paxos.durable.store import STATE_FILE
from paxos.runtime import read_backup
from support.hosts import ADMIN, TIMEOUT

pytestmark = pytest.mark.long


also_shared = pytest.mark.parametrize("empty", ["node", "shared"], indirect=True)
"""`join` raises the errors that `paxos node` prints. A shared node logs them, and keeps trying."""


@pytest.fixture
def empty(request, tmp_path):
    with MixedHosts.of_kind(tmp_path, getattr(request, "param", "node")) as hosts:
        yield hosts
        # Only the refusal of a renamed cluster may suggest an empty one.
        lines = [line for line in hosts.all_logs().splitlines() if "paxos init" in line]
        assert [line for line in lines if "change the name back" not in line] == []


@pytest.fixture
def hosts(empty):
    empty.start_all()
    empty.check()
    return empty


def restart(hosts, *nodes):
    hosts.stop(*(node for node in nodes if node in hosts.processes))
    for node in nodes:
        hosts.start(node)


def stop_refused(hosts, *nodes):
    """`paxos node` exits after a refusal, but a shared node keeps trying."""
    for node in nodes:
        process = hosts.processes.pop(node)
        process.kill()
        process.wait(TIMEOUT)


def change(hosts, options):
    hosts.run(f"paxos members {options} --timeout 60")


# The first start.


def start_with_joins(hosts):
    hosts.configure(replace(hosts.settings, joining=frozenset("BC")))
    restart(hosts, *"ABC")
    hosts.wait_for("A", "remove every joins = true, move any data directory of B and C aside")
    for node in "BC":
        hosts.wait_for(node, "cannot tell which cluster to join")
    hosts.stop(*"ABC")
    hosts.configure(replace(hosts.settings, joining=frozenset()))


def test_the_first_start_uses_the_file_of_a_grown_cluster(empty):
    start_with_joins(empty)
    for node in "BC":
        empty.move_aside(node)
    empty.start_all()
    empty.check()


@also_shared
def test_joins_is_removed_but_the_directories_stay(empty):
    start_with_joins(empty)
    restart(empty, *"ABC")
    empty.wait_for("A", "stop B and C, move each data directory aside")
    empty.wait_for("B", "move that aside, and start with an empty data directory")
    empty.move_aside("B")
    empty.start("B")
    empty.wait_for("B", "stop C, move each data directory aside")
    empty.move_aside("C")
    empty.start_all()
    empty.check()


def test_the_directory_of_the_laptop_comes_along(empty):
    three = empty.settings
    empty.configure(three.without("B").without("C"))
    empty.start_all()
    empty.check()
    empty.configure(three)
    restart(empty, "A")
    empty.wait_until_healthy()
    for node in "BC":
        empty.start(node)
        empty.wait_for(node, f"Set joins = true under [nodes.{node}]", f"members --add {node}")
    empty.configure(replace(three, joining=frozenset("BC")))
    for node in "BC":
        restart(empty, node)
        change(empty, f"--add {node}")
    empty.check()


@also_shared
def test_the_cluster_is_renamed(hosts):
    original = hosts.settings
    hosts.stop(*"ABC")
    hosts.configure(replace(original, name="shop-production"))
    for node in "ABC":
        hosts.start(node)
        hosts.wait_for(node, f"/shop-{node} holds", "change the name back")
    stop_refused(hosts, *"ABC")
    hosts.configure(original)
    hosts.start_all()
    hosts.check()


def test_the_certificates_stay_on_the_host_that_created_them(empty):
    tls, _, _ = ACCESS.partition("[access]")
    empty.configure(replace(empty.settings, more=tls))
    empty.run(CERTS)
    empty.start("A")
    empty.wait_for("A", "A node needs a copy of its files")
    empty.stop("A")
    empty.distribute("certificates/authority.pem", "certificates/{node}.pem")
    empty.distribute("certificates/{node}.key")
    empty.start_all()
    assert "on the host that created those files" in empty.refusal("paxos status", "A")
    empty.check()


# Replacing, adding, moving and removing.


@also_shared
def test_the_new_node_lacks_joins(hosts):
    hosts.lose("C")
    with_d = hosts.settings.with_joiner("D", hosts.spare["D"])
    hosts.path("D", "cluster.toml").write_text(str(replace(with_d, joining=frozenset())))
    hosts.start("D")
    hosts.wait_for("D", "Set joins = true under [nodes.D]", "start D again", NEEDS_QUORUM)
    hosts.configure(with_d)
    restart(hosts, "D")
    change(hosts, "--add D --remove C")
    hosts.configure(with_d.without("C"))
    hosts.check()


def test_the_change_is_made_too_early_from_an_old_file_and_twice(hosts):
    hosts.lose("C")
    with_d = hosts.settings.with_joiner("D", hosts.spare["D"])
    assert "write D=HOST:PORT" in hosts.refusal("paxos members --add D --remove C")
    options = f"--add D={hosts.spare['D']} --remove C"
    assert hosts.attempt(f"paxos members {options} --timeout 2").returncode != 0
    hosts.path("D", "cluster.toml").write_text(str(with_d))
    hosts.start("D")
    change(hosts, options)
    change(hosts, options)
    hosts.configure(with_d.without("C"))
    hosts.check()


@pytest.mark.parametrize(
    ("empty", "kind"), [("node", "shared"), ("join", "node")], indirect=["empty"]
)
def test_a_new_node_of_another_kind_starts_while_no_member_runs(hosts, kind):
    hosts.stop(*"ABC")
    hosts.configure(hosts.settings.with_joiner("D", hosts.spare["D"]))
    hosts.kinds["D"] = kind
    hosts.start("D")
    hosts.wait_for("D", "Start the members")
    restart(hosts, *"ABC")
    hosts.wait_for("D", "If a new node reached no member when it started, first restart it")
    restart(hosts, "D")
    change(hosts, "--add D")
    hosts.check()


@pytest.mark.parametrize("slip", ["nothing else", "joins", "a restore"])
def test_a_lost_node_is_started_without_its_removal(hosts, slip):
    if slip == "a restore":  # of one node only, in a cluster that was restored before
        restore_all(hosts)
        hosts.start_all()
    hosts.lose("C")
    rebuilt = hosts.settings.with_joiner("C", hosts.settings.nodes["C"])
    if slip == "joins":
        hosts.configure(rebuilt)
    if slip == "a restore":
        hosts.run(for_node("C", RESTORE), "C")
    hosts.start("C")
    hosts.wait_for("C", "remove C from the members, start it as a joining node", NEEDS_QUORUM)
    hosts.stop("C")
    removal = hosts.attempt("paxos members --remove C --timeout 60")
    assert removal.stderr.count("survives no failure") == 1
    hosts.configure(rebuilt)
    hosts.start("C")
    change(hosts, "--add C")
    hosts.stop("B")
    hosts.check()


def test_a_node_is_replaced_although_the_quorum_is_lost(hosts):
    for node in "BC":
        hosts.lose(node)
    hosts.start("B")
    hosts.wait_for("B", "replace the node", NEEDS_QUORUM)
    hosts.stop("B")
    refusal = hosts.refusal("paxos members --remove B --timeout 2")
    back_up, restore = advice_in(refusal)
    hosts.stop("A")
    hosts.run(f"{back_up} shop-A {hosts.path(ADMIN, 'shop.backup')}", "A")
    hosts.distribute("shop.backup")
    assert '"shop-2"' in hosts.refusal(f"{restore} shop.backup --node A shop-2-A", "A")
    hosts.configure(replace(hosts.settings, name="shop-2"))
    for node in "ABC":
        hosts.run(for_node(node, RESTORE), node)
    hosts.start_all()
    hosts.check()


def test_a_node_gets_another_address_without_the_move(hosts):
    hosts.stop("C")
    nodes = hosts.settings.nodes | {"C": hosts.spare["D"]}
    hosts.configure(replace(hosts.settings, nodes=nodes))
    hosts.start("C")
    hosts.wait_for("C", "run `paxos members --move C`")
    change(hosts, "--move C")
    hosts.stop("B")
    hosts.check()


def test_a_node_is_removed_only_from_the_file(hosts):
    hosts.configure(hosts.settings.without("C"))
    restart(hosts, "A")
    hosts.wait_for("A", "has the members A, B, C", "paxos members")
    change(hosts, "--remove C")
    assert "C is not a member" in hosts.refusal("paxos members --remove C")
    hosts.check()


def test_the_cluster_is_started_in_the_wrong_directory_on_one_host(hosts):
    hosts.stop(*"ABC")
    original = hosts.data_dir("C").rename(hosts.path("C", "elsewhere"))
    restart(hosts, *"ABC")
    hosts.wait_for("C", "Start it from that directory, but never from a copy")
    hosts.move_aside("C")
    original.rename(hosts.data_dir("C"))
    hosts.start_all()
    hosts.check()


# Restoring.


def prepare_restore(hosts, back_up=BACK_UP):
    hosts.run(back_up)
    hosts.stop(*"ABC")
    hosts.configure(replace(hosts.settings, name="shop-2"))
    hosts.distribute("shop.backup")


def restore_all(hosts, back_up=BACK_UP):
    prepare_restore(hosts, back_up)
    for node in "ABC":
        hosts.run(for_node(node, RESTORE), node)


def restore_again(hosts, node):
    assert "move the directory aside" in hosts.refusal(for_node(node, RESTORE), node)
    hosts.move_aside(node)
    hosts.run(for_node(node, RESTORE), node)


@also_shared
def test_the_command_for_the_first_host_is_pasted_on_all(hosts):
    prepare_restore(hosts)
    for node in "ABC":
        hosts.run(RESTORE, node)
    restart(hosts, *"ABC")
    for node in "BC":
        hosts.wait_for(node, "run `paxos restore` on all initial members")
    stop_refused(hosts, *"ABC")
    for node in "BC":
        hosts.run(for_node(node, RESTORE), node)
    hosts.start_all()
    hosts.check()


def test_one_host_restores_an_older_backup(hosts):
    hosts.run("paxos backup older.backup")
    hosts.check()
    prepare_restore(hosts)
    shutil.copy(hosts.path(ADMIN, "older.backup"), hosts.path("C", "shop.backup"))
    for node in "ABC":
        hosts.run(for_node(node, RESTORE), node)
    restart(hosts, *"ABC")
    hosts.wait_for("ABC", "on all initial members, with the same file")
    hosts.stop(*"ABC")
    hosts.distribute("shop.backup")
    for node in "ABC":
        restore_again(hosts, node)
    hosts.start_all()
    hosts.check()


def test_the_restore_is_skipped_on_all_hosts(hosts):
    prepare_restore(hosts)
    for node in "ABC":
        hosts.start(node)
        hosts.wait_for(node, f"/shop-{node} holds", "run `paxos restore` on all initial members")
    stop_refused(hosts, *"ABC")
    for node in "ABC":
        hosts.run(for_node(node, RESTORE), node)
    hosts.start_all()
    hosts.check()


def test_one_host_keeps_the_file_of_the_old_cluster(hosts):
    old_file = str(hosts.settings)
    restore_all(hosts)
    hosts.path("C", "cluster.toml").write_text(old_file)
    restart(hosts, *"ABC")
    hosts.wait_for("A", "this is cluster shop, not shop-2")
    hosts.configure(hosts.settings)
    restart(hosts, "C")
    hosts.check()


@also_shared
@pytest.mark.parametrize("before", ["nothing", "a backup", "a write"])
def test_all_data_directories_are_deleted_under_running_nodes(hosts, before):
    if before == "a backup":  # its snapshot is recent enough, but gone
        hosts.run("paxos backup older.backup")
    for node in "ABC":
        shutil.rmtree(hosts.data_dir(node))
    if before == "a write":
        hosts.try_write(hosts.cluster, 2)  # the nodes may not have noticed yet
    for node in "ABC":
        hosts.wait_for(node, f"`paxos backup --node {node} FILE`")
    for node in "ABC":
        hosts.run(f"paxos backup --node {node} {node}.backup")
        assert not hosts.data_dir(node).exists()
    backups = hosts.path(ADMIN).glob("?.backup")
    newest = max(backups, key=lambda file: read_backup(file).chosen_below)
    restore_all(hosts, back_up=f"mv {newest.name} shop.backup")
    hosts.start_all()
    hosts.check()


def test_the_schedule_has_saved_an_empty_cluster(hosts):
    hosts.run(BACK_UP)
    for node in "ABC":
        hosts.lose(node)
    hosts.start_all()
    hosts.run(BACK_UP)
    hosts.stop(*"ABC")
    hosts.configure(replace(hosts.settings, name="shop-2"))
    (kept,) = hosts.path(ADMIN).glob("shop.backup.*")
    hosts.distribute("shop.backup", kept.name)

    warning = hosts.attempt(RESTORE, "A").stderr
    assert f"{kept.name} has another cluster ID" in warning
    assert "move shop-2-A aside, and restore the other file" in warning
    hosts.move_aside("A")
    for node in "ABC":
        again = hosts.attempt(for_node(node, RESTORE).replace("shop.backup", kept.name), node)
        assert (again.returncode, again.stderr) == (0, "")
    hosts.start_all()
    hosts.check()


# Merging and salvaging.


def restore_from(hosts, name):
    hosts.configure(replace(hosts.settings, name="shop-2"))
    hosts.distribute(name)
    for node in "ABC":
        hosts.run(for_node(node, RESTORE).replace("shop.backup", name), node)
    hosts.start_all()
    hosts.check()


def collect(hosts, node, name):
    return shutil.copytree(hosts.data_dir(node), hosts.path(ADMIN, name))


def test_one_directory_is_copied_twice_for_a_merge(hosts):
    hosts.stop(*"ABC")
    collect(hosts, "A", "shop-A")
    twin = collect(hosts, "A", "shop-B")
    assert "merge them all into one backup: repeat --data-dir" in hosts.run(MERGE)
    twin.rename(twin.with_suffix(".aside"))
    collect(hosts, "B", "shop-B")
    assert "no acknowledged write is missing" in hosts.run(MERGE)
    restore_from(hosts, "merged.backup")


def test_a_salvage_omits_a_surviving_directory(hosts):
    hosts.stop(*"ABC")
    with (collect(hosts, "A", "shop-A") / STATE_FILE).open("r+b") as file:
        file.write(bytes(512))
    assert "merge them all into one backup: repeat --data-dir" in hosts.run(SALVAGE)
    collect(hosts, "B", "shop-B")
    hosts.run(SALVAGE.replace("--salvage", "--salvage --data-dir ./shop-B"))
    restore_from(hosts, "salvaged.backup")


# Transfers and rolling upgrades.


def test_the_leadership_is_transferred_to_a_stopped_node(hosts):
    hosts.stop("B")
    result = hosts.attempt(f"{TRANSFER.strip()} --timeout 3")
    assert "Check with `paxos status` that it is running" in result.stderr
    assert hosts.try_write(hosts.cluster, TIMEOUT)
    hosts.start_all()
    hosts.run(TRANSFER)
    hosts.check()


def test_a_rolling_upgrade_does_not_wait_for_the_first_node(hosts):
    hosts.stop(*"AB")
    assert "start the missing nodes" in hosts.refusal("paxos status")
    restart(hosts, *"AB")
    hosts.run(WAIT)
    restart(hosts, "C")
    hosts.run(WAIT)
    hosts.check()


# Access control.


def test_access_control_is_enabled_without_allow_plaintext(hosts):
    set_up_access(hosts)
    restart(hosts, "A")
    hosts.wait_for("A", "use one secret, or [tls], everywhere")
    restart(hosts, *"BC")
    hosts.check()
