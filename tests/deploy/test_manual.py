"""The procedures of the operator's manual, and the advice of its refusals, on real processes.

Each starts from a cluster that was restored once, and has replaced a member twice. Commands run as
written, except for addresses, absolute paths and token IDs.
"""

from __future__ import annotations

import json
import re
import shutil
import signal
import sys
from contextlib import closing
from dataclasses import replace

import pytest

from deploy.explained_warnings import check_warnings
from docs.manual import advice_in, blocks_of, commands_in
from docs.pages import ROOT
from paxos.durable.store import STATE_FILE
from paxos.runtime import find_cluster
from runtime.loopback import free_addresses
from support.hosts import ADMIN, TIMEOUT, Hosts, Settings, poll

pytestmark = pytest.mark.long

BLOCKS = {
    heading: blocks
    for page in ("run-a-cluster.md", "back-up-and-restore.md", "access-control.md")
    for heading, blocks in blocks_of(ROOT / "docs/operate" / page).items()
}
TESTED = set()


def section(heading):
    """Return the blocks under a heading. Unpack them, so that a new one fails the test."""
    TESTED.add(heading)
    return BLOCKS[heading]


(START,) = section("Start three nodes")
NEW_NODE, START_NEW_NODE, REPLACE = section("Replace a lost node")
(REBUILD,) = section("Rebuild a node under its own ID")
(MOVE,) = section("Change a node's address")
(FORCE,) = section("Changes that would lose the quorum")
(TRANSFER,) = section("Transfer the leadership")
(WAIT,) = section("Rolling upgrades")
BACK_UP, CRONTAB = section("Create a backup")
(PIPES,) = blocks_of(ROOT / "docs/reference/command-line.md")["Backups in pipes"]
RESTORE, START_RESTORED = section("Restore")
RECOVER, COMPARE = section("Recover from a data directory")
(MERGE,) = section("Merge several directories")
(SALVAGE,) = section("Salvage a damaged directory")
(MAKE_SECRET,) = section("The secret")
ADD_SECRET, REMOVE_SECRET = section("Rotate the secret")
ACCESS, CERTS = section("Set up a new cluster")
CREATE_TOKEN, USE_TOKEN = section("Give a client a token")
(REVOKE,) = section("Revoke a token")
(REPLACE_CA,) = section("Replace the tokens' CA")
(CHECK_ACCESS,) = section("Enable access control on a running cluster")


def test_every_section_with_commands_is_tested():
    assert BLOCKS.keys() == TESTED


@pytest.fixture(scope="module")
def addresses():
    with free_addresses(6) as free:
        yield dict(zip("ABCDXY", free, strict=True))


@pytest.fixture(scope="module")
def history(tmp_path_factory, addresses):
    first = Settings("shop-0", {node: addresses[node] for node in "ABX"})
    with closing(Hosts(tmp_path_factory.mktemp("history"), first)) as hosts:
        hosts.start_all()
        hosts.check()
        hosts.restore_as("shop")
        hosts.start_all()
        for old, new in ("XY", "YC"):
            hosts.add(new, addresses[new])
            hosts.remove(old)
            hosts.check()
        hosts.stop(*"ABC")
        check_warnings(hosts.all_logs(), "history")
        yield hosts


@pytest.fixture
def stopped(history, tmp_path, request):
    with closing(Hosts(tmp_path, history.settings)) as hosts:
        hosts.acknowledged |= history.acknowledged
        for node in "ABC":
            shutil.copytree(history.data_dir(node), hosts.data_dir(node))
        yield hosts
        check_warnings(hosts.all_logs(), request.node.originalname)


@pytest.fixture
def hosts(stopped):
    stopped.start_all()
    return stopped


def for_node(node, command):
    return re.sub(r"\bA\b", node, command)


def run_on(hosts, host, block):
    """Run each command, with a node in the background."""
    for command in commands_in(block):
        if command.startswith("paxos node"):
            hosts.start(host, command)
            assert hosts.has_started(host, hosts.cluster.addresses[host]), hosts.log_of(host)
        elif command == "paxos status":  # a busy host can cause an election at any time
            hosts.run(WAIT, host)
        else:
            hosts.run(command, host)


def restart_one_by_one(hosts):
    for node in "ABC":
        hosts.stop(node)
        hosts.start(node)
        hosts.wait_until_healthy()
        hosts.run(WAIT)


# Running a cluster.


def test_start_three_nodes_and_transfer_the_leadership(stopped):
    for node in "BC":
        stopped.start(node, for_node(node, commands_in(START)[0]))
    run_on(stopped, "A", START)
    assert stopped.run(TRANSFER) == "B is the leader\n"
    stopped.check()


def test_replace_a_lost_node(hosts, addresses):
    hosts.lose("C")
    new_node = NEW_NODE.replace("10.0.0.4:7000", str(addresses["D"]))
    for host in (ADMIN, "D"):
        hosts.path(host, "cluster.toml").write_text(f"{hosts.settings}{new_node}")
    run_on(hosts, "D", START_NEW_NODE + REPLACE)
    hosts.configure(hosts.settings.without("C").with_joiner("D", addresses["D"]))
    hosts.check()


@pytest.mark.parametrize("node", "AC")
def test_rebuild_a_node_under_its_own_id(hosts, addresses, node):
    hosts.lose(node)
    hosts.configure(hosts.settings.with_joiner(node, addresses[node]))
    run_on(hosts, node, REBUILD.replace(" C", f" {node}"))
    hosts.stop("B")  # the new member must vote
    hosts.check()


def test_change_an_address(hosts, addresses):
    hosts.stop("C")
    hosts.configure(hosts.settings.with_joiner("C", addresses["D"]))
    run_on(hosts, "C", MOVE)
    hosts.stop("B")
    hosts.check()


def test_force_a_change_that_was_refused(hosts):
    hosts.stop("B")
    assert "--force" in hosts.refusal(FORCE.replace("--force", ""))
    hosts.run(FORCE)
    hosts.start("B")
    hosts.wait_for_exit("C")
    hosts.configure(hosts.settings.without("C"))
    hosts.check()


def test_a_removed_node_rejoins_with_its_data_directory(hosts, addresses):
    hosts.remove("C")
    hosts.add("C", addresses["C"])
    hosts.check()


def test_the_advice_for_a_member_that_started_with_an_empty_disk_works(hosts, addresses):
    hosts.lose("C")
    hosts.start("C")
    assert hosts.wait_for_exit("C") == 1
    assert "remove C from the members, start it as a joining node" in hosts.log_of("C")
    (advice,) = advice_in(hosts.refusal("paxos members --add C"))
    hosts.run(advice)
    hosts.add("C", addresses["C"])
    hosts.check()


def times_out_with(reason, hosts, command, host=ADMIN):
    """The command uses up its timeout, so only a host that is too busy gets the long one."""
    errors = (hosts.refusal(f"{command} --timeout {seconds}", host) for seconds in (2, 30))
    return any(reason in error for error in errors)


def test_the_advice_for_growing_from_one_node_works(hosts, addresses):
    hosts.remove("C")
    hosts.remove("B")
    grown = hosts.settings.with_joiner("D", addresses["D"])
    hosts.path("D", "cluster.toml").write_text(str(grown))
    (start,) = advice_in(hosts.refusal("paxos node D", "D"))
    hosts.start("D", start)
    poll(lambda: "--add D" in hosts.log_of("D"))
    add = advice_in(hosts.log_of("D"))[-1]
    assert "write D=HOST:PORT" in hosts.refusal(add)
    assert times_out_with("joins = true", hosts, f"{add}={addresses['D']}")
    hosts.configure(grown)
    hosts.run(add)
    hosts.check()


# Backups.


def restore(hosts, file="shop.backup"):
    """Restore a backup. The cluster file is corrected only as the refusals advise."""
    hosts.stop(*hosts.processes)
    hosts.path(ADMIN, file).replace(hosts.path(ADMIN, "shop.backup"))
    hosts.distribute("shop.backup")
    (name,) = re.findall(r'cluster = "(.*?)"', hosts.refusal(RESTORE, "A"))
    hosts.configure(replace(hosts.settings, name=name))
    assert "remove joins = true" in hosts.refusal(for_node("C", RESTORE), "C")
    hosts.configure(replace(hosts.settings, joining=frozenset()))
    for node in "ABC":
        run_on(hosts, node, for_node(node, RESTORE + START_RESTORED))
    hosts.check()


def cron_job(hosts):
    job = CRONTAB.split(maxsplit=5)[5].replace("\\%", "%")
    job = job.replace("/srv/shop", str(hosts.path(ADMIN))).replace("/opt/shop/venv", sys.prefix)
    job = job.replace("$(date +%u)", "1")  # even if midnight passes
    return f"PATH=/usr/bin:/bin; {job}"


def test_back_up_and_restore(hosts):
    hosts.run(BACK_UP)
    hosts.run(PIPES)
    job = hosts.attempt(cron_job(hosts))
    assert (job.returncode, job.stdout + job.stderr) == (0, "")  # cron would mail any output
    hosts.run("paxos inspect backups/shop-?")
    restore(hosts)


def test_recover_from_a_data_directory_as_a_failed_backup_advises(hosts):
    hosts.lose("B")
    hosts.lose("C")
    advice, if_still_running = advice_in(hosts.refusal("paxos backup shop.backup --timeout 1"))
    assert if_still_running == "paxos backup --node NODE FILE"
    assert [advice.replace("DIR FILE", "./shop-A survivor.backup")] == commands_in(RECOVER)
    hosts.run(RECOVER, "A")
    shutil.copy(hosts.path("A", "survivor.backup"), hosts.path(ADMIN))
    restore(hosts, "survivor.backup")


def test_a_backup_that_is_ahead_of_the_survivor_is_restored_and_outlives_the_schedule(hosts):
    def slots_in(file):
        report = hosts.run(f"paxos inspect {file}")
        return int(re.search(r"all slots below (\d+)", report)[1])

    hosts.stop("A", by=signal.SIGKILL)
    for _ in range(20):
        assert hosts.try_write(hosts.cluster, TIMEOUT)
    hosts.run(cron_job(hosts))
    scheduled = hosts.path(ADMIN, "backups/shop-1")
    complete = scheduled.read_bytes()
    hosts.lose("B")
    hosts.lose("C")
    hosts.refusal(cron_job(hosts).replace(" >", " --timeout 1 >"))

    hosts.run(RECOVER, "A")
    shutil.copy(scheduled, hosts.path("A", "shop.backup"))
    assert len(set(re.findall(r"cluster  ID (\w+)", hosts.run(COMPARE, "A")))) == 1
    best = max(hosts.path("A", "survivor.backup"), scheduled, key=slots_in)
    shutil.copy(best, hosts.path(ADMIN))
    restore(hosts, best.name)

    warning = hosts.attempt(cron_job(hosts))
    (kept,) = scheduled.parent.glob("shop-1.*")
    assert (warning.returncode, kept.read_bytes()) == (0, complete)
    assert kept.name in warning.stderr
    later = hosts.attempt(cron_job(hosts))
    assert (later.returncode, later.stderr, kept.read_bytes()) == (0, "", complete)


def test_merge_several_directories(stopped):
    for node in "AB":
        shutil.copytree(stopped.data_dir(node), stopped.path(ADMIN, f"shop-{node}"))
    assert "no acknowledged write is missing" in stopped.attempt(MERGE).stdout
    restore(stopped, "merged.backup")


def test_salvage_a_damaged_directory_as_a_failed_backup_advises(stopped):
    directory = shutil.copytree(stopped.data_dir("A"), stopped.path(ADMIN, "shop-A"))
    with (directory / STATE_FILE).open("r+b") as file:
        file.write(bytes(512))
    assert "--salvage" in stopped.refusal(RECOVER)
    assert "the header is damaged" in stopped.attempt(SALVAGE).stdout
    restore(stopped, "salvaged.backup")


# Access control.


def test_rotate_the_secret(stopped):
    hosts = stopped
    hosts.run(MAKE_SECRET)
    hosts.distribute("shop.secret")
    old = shutil.copy(hosts.path(ADMIN, "shop.secret"), hosts.path("client"))
    hosts.configure(replace(hosts.settings, top='secret_file = "shop.secret"\n'))
    hosts.start_all()
    for step in ADD_SECRET, REMOVE_SECRET:
        hosts.run(step)
        hosts.distribute("shop.secret")
        restart_one_by_one(hosts)
        hosts.check()
    url = f"paxos://{hosts.settings.nodes['A']}/shop?secret_file={old}"
    assert "a different secret" in hosts.refusal(f"paxos objects list --cluster {url}", "client")


def set_up_access(hosts, more=""):
    hosts.configure(replace(hosts.settings, more=ACCESS + more))
    hosts.run(CERTS)
    names = "authority.pem", "token-authority.pem", "revoked-tokens.txt", "{node}.pem", "{node}.key"
    hosts.distribute(*(f"certificates/{name}" for name in names))


def give_a_token(hosts):
    """Return the script of a client that has a new token."""
    run_on(hosts, ADMIN, CREATE_TOKEN)
    shutil.copy(hosts.path(ADMIN, "web.token"), hosts.path("client"))
    nodes = ",".join(map(str, hosts.settings.nodes.values()))
    script = re.sub(r"//.*/", f"//{nodes}/", USE_TOKEN)
    hosts.run(script, "client")
    return script


def test_revoke_a_token_and_replace_the_ca(stopped):
    hosts = stopped
    set_up_access(hosts)
    hosts.start_all()
    client = give_a_token(hosts)
    listing, revoke = commands_in(REVOKE)
    token_id = hosts.run(listing).split()[0]
    hosts.run(revoke.replace("web-1f2e3d4c", token_id))
    assert "copy that file" in hosts.refusal("paxos status")
    hosts.distribute("certificates/revoked-tokens.txt")
    hosts.run(WAIT)
    assert advice_in(hosts.refusal(client, "client")) == ["paxos tokens create"]

    give_a_token(hosts)
    hosts.run(REPLACE_CA)
    assert "copy the current authority file" in hosts.refusal("paxos status")
    hosts.distribute("certificates/token-authority.pem")
    restart_one_by_one(hosts)
    assert times_out_with("another authority", hosts, client.strip(), "client")
    give_a_token(hosts)
    hosts.check()


def test_close_a_running_cluster(hosts):
    plaintext = find_cluster(f"paxos://{hosts.settings.nodes['A']}/shop")
    set_up_access(hosts, "allow_plaintext = true\n")
    restart_one_by_one(hosts)
    assert json.loads(hosts.attempt(CHECK_ACCESS).stdout)["access"] == "open"
    assert hosts.try_write(plaintext, TIMEOUT)
    client = give_a_token(hosts)

    hosts.configure(replace(hosts.settings, more=ACCESS))
    restart_one_by_one(hosts)
    assert json.loads(hosts.attempt(CHECK_ACCESS).stdout)["access"] == "closed"
    assert not hosts.try_write(plaintext, 0.5)
    hosts.run(client, "client")
    hosts.check()


def test_only_files_without_data_or_secrets_are_readable_by_others(stopped):
    hosts = stopped
    hosts.run("mkdir certificates; touch certificates/A.key.new")  # as after a crash
    set_up_access(hosts)
    hosts.start_all()
    give_a_token(hosts)
    hosts.run(f"paxos objects dump shop.jsonl\n{BACK_UP}{PIPES}")
    hosts.run(RECOVER, "A")
    hosts.configure(replace(hosts.settings, name="shop-2", joining=frozenset()))
    hosts.run(f"{RESTORE}paxos restore - --node B shop-2-B < shop.backup")
    readable = {path.name for path in hosts.root.glob("*/**/*") if path.stat().st_mode & 0o077}
    public = {".gitignore", "cluster.toml", "log", "certificates", "revoked-tokens.txt"}
    assert {name for name in readable if not name.endswith(".pem")} <= public
