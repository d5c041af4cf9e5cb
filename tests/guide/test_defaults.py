"""Each page of the guide works on three hosts, off loopback, with only the options that it shows.

A function with `@follows` takes its code and commands from its page. A page that shows no
cluster of three hosts gets the tutorial's.
"""

import ast
import inspect
import json
import re
import shutil
import signal
import sys
from subprocess import PIPE

import pytest

from docs.manual import commands_in
from docs.pages import ROOT, tables
from guide.hosts import ADDRESSES, skip_without_namespaces
from guide.page import Page
from guide.shop import NODES, RUN, TUTORIAL, Shop, for_node
from releases import source_of
from support.hosts import ADMIN

PARTS = "start", "objects", "your-class", "operate", "your-own-io"
WITHOUT_CODE = {
    "start/not-supported.md",
    "your-own-io/migrate-from-another-library.md",
    "your-own-io/overview.md",
}
CHECKS = {}
"""By page: its function, and the fixture that gives it hosts."""

SET_TEA = RUN.command("objects set")
GET_TEA = RUN.command("objects get")
HOT = '"hot"\n'


def follows(*pages, on):
    def register(check):
        CHECKS.update(dict.fromkeys(pages, (check, on)))
        return check

    return register


@pytest.fixture
def empty(tmp_path):
    """Hosts without a file."""
    skip_without_namespaces()
    with Shop(tmp_path) as shop:
        yield shop


@pytest.fixture
def prepared(empty):
    """Hosts with a cluster file and a secret, after `paxos init`."""
    empty.prepare()
    return empty


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    skip_without_namespaces()
    with Shop(tmp_path_factory.mktemp("shared")) as shop:
        shop.prepare()
        yield shop


@pytest.fixture
def running(shared):
    """Three nodes of `paxos node`, which the pages share."""
    shared.start_nodes()
    yield shared
    shared.stop(*shared.processes.keys() - set(NODES), by=signal.SIGKILL)


def copy_example(shop, name):
    shop.save(name.rpartition("/")[2], (ROOT / "examples" / name).read_text())


def curl(arguments):
    return f"curl --silent --fail-with-body {arguments}"


def without_files(block, command=""):
    """Return a script that runs where there is no cluster file, only the page's variables."""
    return f"mkdir -p app; cp *.py *.secret app; cd app\n{block}{command}"


# Start.


@follows("start/tutorial.md", on="empty")
def tutorial(shop, page):
    for name in ("app.py", "cluster.toml"):
        copy_example(shop, f"shop/{name}")
    shop.save("visits.py", page.block('counter("visits")'))
    shop.follow(page.transcript("$ python visits.py"))

    shop.prepare()
    shop.start_nodes(page.command("--host 0.0.0.0"))
    for node in NODES:
        shop.retry(curl("localhost:8000/readyz"), node)
    shop.follow(page.transcript("/stock/bolt"), "B")
    order, shipped = page.transcript("/orders?item")
    shop.follow([order], "C")
    shop.retry(curl("localhost:8000/orders/1 | grep true"), "A")
    shop.follow([shipped])

    leader = shop.leader()
    shop.stop(leader, by=signal.SIGKILL)
    for node in shop.processes:
        shop.retry(curl(f"{ADDRESSES[node]}:8000/readyz"))
    shop.follow([shipped])


@follows("start/guarantees.md", on="running")
def only_the_side_with_a_quorum_commits(shop, _):
    shop.run(SET_TEA)
    leader = shop.leader()
    shop.plug(leader, is_in=False)
    try:
        assert shop.run(GET_TEA) == HOT
        shop.run(SET_TEA.replace("hot", "iced"))
        status, output = shop.attempt(GET_TEA, leader)
        assert status != 0, output
    finally:
        shop.plug(leader, is_in=True)
    shop.retry("paxos status")
    assert shop.run(GET_TEA, leader) == '"iced"\n'


@follows("start/coming-from-redis.md", on="running")
def every_call_of_the_tables(shop, page):
    calls = re.findall(r"\| `([^`]+)` \|$", page.text, re.MULTILINE)
    lines = [
        "cluster = LocalCluster()",
        "globals().update(open_objects(cluster), function=lambda tx: tx.counter('hits').add())",
        "config.set('flags/beta', 'on'); jobs.put('job'); jobs.put('job')",
        *(call.replace("...", "break") if call.startswith("for") else call for call in calls),
        "assert hits.get() > 0",
        "cluster.close()",
    ]
    shop.run_examples(page, then="\n".join(lines))


# Shared objects.


@follows(
    "objects/keys-and-values.md",
    "objects/locks.md",
    "objects/rate-limits.md",
    "objects/transactions.md",
    "objects/without-asyncio.md",
    on="running",
)
def examples(shop, page):
    shop.run_examples(page)


@follows("objects/shared-objects.md", on="running")
def shared_objects(shop, page):
    shop.run_examples(page, then="import asyncio; assert asyncio.run(restock()) == 3")


@follows("objects/queues.md", on="running")
def queues(shop, page):
    shop.run_examples(page)
    shop.save("worker.py", page.block("async def send_mail"))
    shop.start(without_files(page.block("python worker.py")), "D")
    shop.python(page.block("jobs.put("))
    shop.wait_for_log("D", "hello\n")
    shop.stop("D")
    assert json.loads(shop.run(page.command("objects stats")))["in_progress"] == 0


@follows("objects/run-work-once.md", on="running")
def run_work_once(shop, page):
    shop.run_examples(page)
    job = page.command("--once-per").split(maxsplit=5)[5].replace("/opt/shop/venv", sys.prefix)
    job = job.replace("/opt/shop/", "./").replace("1h", "10000d")  # no period ends meanwhile
    shop.save("report.sh", "#!/bin/sh\necho reporting\n")
    script = f"chmod +x report.sh; cp shop.secret secret; {job}"
    assert [shop.run(script, host) for host in (ADMIN, "D")] == ["reporting\n", ""]


@follows("objects/celery.md", on="running")
def celery(shop, page):
    shop.save("tasks.py", page.block("app = Celery("))
    variables = "".join(Page("objects/queues.md").block("export").splitlines(keepends=True)[:2])
    shop.start(without_files(variables, page.span("celery -A")), "D")
    call = f"python -c 'from tasks import add; print({page.span('add.delay')})'"
    assert shop.run(without_files(variables, call)) == "5\n"
    shop.retry(without_files(variables, page.command("inspect ping")))
    shop.stop("D")


@follows("objects/web-frameworks.md", on="prepared")
def flask_with_nodes_and_django_without(shop, page):
    copy_example(shop, "flask_shop.py")
    copy_example(shop, "django_shop.py")
    shop.start_nodes(page.command("NODE=A gunicorn"))
    shop.start(without_files(page.block("django_shop:app")), "D")
    for number, host in enumerate("ABCD", 1):
        shop.retry(curl("localhost:8000/readyz"), host)
        order = shop.run(curl("--data item=bolt localhost:8000/orders"), host)
        assert json.loads(order) == {"number": number}


@follows("objects/test-your-application.md", on="empty")
def an_application_is_tested(shop, page):
    copy_example(shop, "django_shop.py")
    copy_example(shop, "fastapi_stock.py")
    shop.save("test_stock.py", page.block("def test_the_stock"))
    shop.save("test_web.py", page.block("listen=True"))
    shop.run("pytest")


# Your own class.


@follows("your-class/write-a-state-machine.md", on="prepared")
def service_with_a_class(shop, page):
    shop.save("shop.py", page.block("class Inventory") + page.block("async with join("))
    shop.start_nodes(page.span("python shop.py A"))
    for node in NODES:
        shop.wait_for_log(node, page.span(" bolts"))


@follows("your-class/call-a-state-machine.md", on="prepared")
def calls(shop, page):
    shop.save("shop.py", page.block("class Inventory"))
    shop.configure(page.block("machine = "))
    shop.start_nodes()
    shop.run_examples(page)
    shop.follow(page.transcript("$ paxos call"))


@follows("your-class/timers.md", on="prepared")
def timers(shop, page):
    shop.save("app.py", page.block("class Rentals"))
    shop.save("worker.py", page.block("blocking.connect("))
    shop.start_nodes(page.command("paxos node"))
    shop.start(page.command("python worker.py"), "D")
    shop.run(re.sub(r"(?m)(rent red) \d+$", r"\1 3", page.block("rent red ")))  # a shorter wait
    shop.stop(shop.leader(), by=signal.SIGKILL)
    shop.wait_for_log("D", page.span("sending:"))


@follows("your-class/sqlite.md", on="prepared")
def sqlite(shop, page):
    shop.save("app.py", page.block("class Orders"))
    shop.start_nodes(page.command("paxos node"))
    shop.run(page.command("place tea"))
    shop.stop(*NODES, by=signal.SIGKILL)
    shop.start_nodes(page.command("paxos node"))
    assert shop.run(page.command("item 1")) == '"tea"\n'
    shop.run(page.command("compare_rows"))
    shop.run(page.block("export_backup"))
    rows = "import sqlite3; print(*sqlite3.connect('shop.sqlite').execute('select * from orders'))"
    assert shop.python(rows) == "(1, 'tea')\n"


@follows("your-class/orms.md", on="prepared")
def orms(shop, page):
    shop.run_examples(page)


@follows("your-class/deploy-a-changed-class.md", on="prepared")
def deploy_a_class(shop, page):
    shop.run_examples(page)
    shop.run(page.command("try-deploy").replace("new.py:Till", "shop.py:NewTill"), "A")


@follows("your-class/backfill-many-records.md", on="prepared")
def backfill(shop, page):
    shop.run_examples(page)


ORDERS = """
from dataclasses import dataclass
from paxos.state_machine import TypedStateMachine, command

@dataclass
class Order:
    item: str
    status: str = "new"

class Shop(TypedStateMachine):
    orders: dict[int, Order]

    @command
    def place(self, number: int) -> None:
        self.orders[number] = Order("tea")

    @command
    def cancel(self, number: int) -> None:
        self.orders[number].status = "canceled"
"""


@follows("your-class/debug.md", on="prepared")
def find_and_correct_a_record(shop, page):
    shop.save("shop.py", ORDERS)
    shop.start_nodes("paxos node --node A --with shop.py:Shop")
    for call in ("place 7", "place 1042", "place 1043", "cancel 1042"):
        shop.run(f"paxos call --with shop.py:Shop {call}")
    shop.run("paxos backup shop.backup")
    shop.path(ADMIN, "shop.py").unlink()  # the rest needs none of the user's code

    (listing, _), *values = page.transcript("ATTRIBUTE")
    assert "dict[int, record]" in shop.run(listing)
    shop.follow(values + page.transcript("| grep canceled"))
    ((history, shown),) = page.transcript("$ paxos history")
    calls = re.compile(r"slot \d+ +(\w+) +by .*\(pid \d+\) +(.*)")
    assert calls.findall(shop.run(history)) == calls.findall(shown) != []
    shop.follow([step for step in page.transcript("--set paid") if "paxos state" in step[0]])
    assert shop.run(page.command("1042 status")) == '"paid"\n'
    shop.follow(page.transcript("--from shop.backup"))


# Operations.


@follows("operate/run-a-cluster.md", on="prepared")
def start_and_replace_a_node(shop, page):
    shop.start_nodes()
    shop.run(SET_TEA)
    shop.run(page.command("paxos transfer"))
    shop.stop("C", by=signal.SIGKILL)
    grown = shop.path(ADMIN, "cluster.toml").read_text() + page.block("[nodes.D]")
    for host in (ADMIN, "D"):
        shop.path(host, "cluster.toml").write_text(grown)
    shop.start(page.command("--node D"), "D")
    shop.run(page.command("--add D"))
    shop.retry("paxos status")
    shop.stop("A")  # the new member must vote
    assert shop.run(GET_TEA) == HOT


@follows("operate/deploy.md", on="empty")
def the_commands_of_systemd(shop, page):
    """Without systemd and its user, and with the host's directory as the root."""

    def here(command):
        command = command.replace("/opt/paxos", sys.prefix).removeprefix("runuser -u paxos -- ")
        return re.sub(r" /(etc|var/lib)/paxos/", " ./", command)

    files = ROOT / "deploy/systemd"
    shop.save("cluster.toml", re.sub("<.*>", "shop", (files / "cluster.toml").read_text()))
    shop.run(here(page.command("secret /etc")), "A")
    shop.distribute("secret", "A")
    start = re.search("ExecStart=(.*)", (files / "paxos@.service").read_text())[1]
    for node in NODES:
        shop.start(here(start).replace("%i", node), node)
    shop.wait_for_log("A", "paxos init")
    shop.run(here(page.command("runuser")), "A")
    shop.run(page.command("until paxos status"), "A")
    shop.retry(f"{page.command('/readyz')} --fail", "A")


@follows("operate/monitoring.md", on="prepared")
def scrape_from_another_host(shop, page):
    shop.configure(page.block("[http]"))
    shop.start_nodes()
    targets = re.findall(r"10\.0\.0\.\d:\d+", page.block("scrape_configs"))
    assert len(targets) == len(NODES)
    for target in targets:
        shop.run(curl(f"{target}/livez"))
        shop.retry(curl(f"{target}/readyz"))
        assert "\npaxos_leads" in shop.run(curl(f"{target}/metrics"))


@follows("operate/back-up-and-restore.md", on="prepared")
def back_up_and_restore(shop, page):
    shop.start_nodes()
    shop.run(SET_TEA)
    shop.run(page.block("paxos backup shop.backup"))
    shop.stop(*NODES, by=signal.SIGKILL)
    shop.run(page.command("survivor.backup"), "A")
    shop.distribute("shop.backup")
    old = shop.path(ADMIN, "cluster.toml").read_text()
    shop.save("cluster.toml", re.sub("cluster = .*", page.span("cluster = "), old))
    for node in NODES:
        shop.run(for_node(node, page.command("paxos restore")), node)
    shop.start_nodes(page.command("paxos node"))
    assert shop.run(GET_TEA) == HOT


@follows("operate/repair-a-node.md", on="prepared")
def repair_a_node(shop, page):
    shop.save("bank.py", ORDERS.replace("Shop", "Bank"))
    shop.configure('machine = "bank.py:Bank"\n')
    shop.start_nodes()
    shop.run("paxos call place 1")
    shop.retry(page.command("--compare"))
    shop.stop("C")
    shop.run("paxos call cancel 1")
    shop.run(page.command("paxos repair"), "C")
    shop.run(page.command("earlier-state").replace("shop-A", "shop-C"), "C")
    assert shop.run("paxos state --from before.backup orders 1 status", "C") == '"new"\n'
    assert shop.run("paxos state --from shop-C orders 1 status", "C") == '"canceled"\n'
    shop.start_nodes()
    shop.retry(page.command("--compare"))
    shop.stop("A")  # the repaired member must vote
    shop.run("paxos call place 2")


@follows("operate/access-control.md", on="empty")
def roles(shop, page):
    nodes = re.sub("secret_file.*\n", "", TUTORIAL.block("nodes.A.address"))
    shop.save("cluster.toml", nodes + page.block("[tls]"))
    shop.run(page.command("paxos certs"))
    for node in NODES:
        shop.path(node, "certificates").mkdir()
        public = "authority.pem", "token-authority.pem", "revoked-tokens.txt"
        for name in (*public, f"{node}.pem", f"{node}.key"):
            shutil.copy(shop.path(ADMIN, f"certificates/{name}"), shop.path(node, "certificates"))
    shop.run(TUTORIAL.command("paxos init"), "A")
    shop.start_nodes()

    token_id = re.search(r"web-\w+", shop.run(page.command("tokens create")))[0]
    shop.distribute("web.token")
    shop.path("D", "cluster.toml").unlink()
    shop.run(page.block("PAXOS_TOKEN"), "D")
    shop.run(re.sub(r"web-\w+", token_id, page.command("tokens revoke")))
    shop.distribute("certificates/revoked-tokens.txt")
    shop.retry("paxos status")
    status, output = shop.attempt(page.block("PAXOS_TOKEN"), "D")
    assert (status, "revoked" in output) == (1, True)


THOUSANDS_OF_WRITES = """
import asyncio
from paxos.objects import connect

async def main():
    async with connect() as cluster:
        numbers = cluster.dict[int, int]("numbers")
        await asyncio.gather(*(numbers.set(number, number) for number in range(3000)))
        print(await numbers.size())

asyncio.run(main())
"""


@follows("operate/capacity.md", on="running")
def thousands_of_small_writes_at_once(shop, page):
    assert shop.python(THOUSANDS_OF_WRITES) == "3000\n"
    shop.retry(f"{page.span('paxos status')} | grep numbers")  # among the largest objects


@follows("operate/upgrade.md", on="empty")
def upgrade_a_cluster_without_a_secret(shop, _):
    """The page refers to the steps of the changelog."""
    old = f"PYTHONPATH={source_of('0.11.0')} python -m "
    shop.save("cluster.toml", re.sub("secret_file.*\n", "", TUTORIAL.block("nodes.A.address")))
    start = RUN.command("paxos node --node A")
    for node in NODES:
        shop.start(old + for_node(node, start), node)
    shop.retry(old + SET_TEA)
    shop.stop(*NODES)
    status, output = shop.attempt(start, "A")
    assert (status != 0, "paxos secret" in output) == (True, True)

    shop.make_secret()
    shop.configure()
    shop.start_nodes()
    assert shop.run(GET_TEA) == HOT


@follows("operate/troubleshoot.md", on="running")
def status_says_what_the_table_quotes(shop, page):
    quoted = [row[0] for rows in tables(page.name).values() for row in rows]

    def wait_for_status(words):
        assert words in quoted
        shop.wait_for(lambda: words in shop.attempt(page.span("paxos status"))[1])

    shop.stop("B", by=signal.SIGKILL)
    wait_for_status("no answer from B")
    shop.stop("C", by=signal.SIGKILL)
    wait_for_status("there is no leader at the moment")
    shop.start_nodes()


# Your own I/O.


@follows("your-own-io/your-own-storage.md", on="empty")
def one_program(shop, page):
    shop.python("\n".join(page.examples()))


@follows("your-own-io/bring-your-own-io.md", on="empty")
def log_machine(shop, page):
    one_program(shop, page)
    copy_example(shop, "log_machine.py")
    shop.follow(page.transcript("$ python log_machine.py"))


@follows("your-own-io/your-own-network.md", on="empty")
def zeromq_between_hosts(shop, page):
    one_program(shop, page)
    example = (ROOT / "examples/zeromq.py").read_text()
    addresses = ADDRESSES | {"operator": ADDRESSES[ADMIN]}
    assert "//127.0.0.1:" in example
    shop.save("zeromq.py", example.replace("//127.0.0.1:", f"//{{ {addresses}[name] }}:"))
    shop.save("cluster.toml", re.search('"""(.*?)"""', page.block("[nodes.A]"), re.DOTALL)[1])
    admin = page.block("sys.exit(cli.main(")
    shop.save("admin.py", f"from zeromq import open_network\n{admin}")
    for node in NODES:
        shop.start(f"python zeromq.py {node}", node, stdin=PIPE)
    shop.retry(page.command("admin.py status"))
    print("Ann", file=shop.processes["B"].stdin, flush=True)
    shop.wait_for_log("B", "Ann has ticket 1")


@follows("your-own-io/decide-a-single-value.md", on="empty")
def decide(shop, page):
    shop.save("cluster.toml", TUTORIAL.block("nodes.A.address").replace(page.span("mode ="), ""))
    shop.make_secret()
    init, start, verify = commands_in(page.block("paxos init"))
    for node in NODES:
        shop.run(for_node(node, init), node)
    shop.start_nodes(start)
    assert "chosen: 'tea'" in shop.run(page.block("paxos decide"))
    shop.run(verify, "A")


def test_every_page_of_the_guide_has_a_check():
    docs = ROOT / "docs"
    pages = {f"{part}/{page.name}" for part in PARTS for page in (docs / part).glob("*.md")}
    assert pages == CHECKS.keys() | WITHOUT_CODE


def test_the_pages_without_a_check_have_no_code():
    assert [name for name in WITHOUT_CODE if Page(name).blocks] == []


@pytest.mark.parametrize("name", CHECKS)
def test_the_page_shows_what_its_check_takes_from_it(name):
    """This notices an edit of the page without the long test."""
    page = Page(name)
    for node in ast.walk(ast.parse(inspect.getsource(CHECKS[name][0]))):
        match node:
            case ast.Call(ast.Attribute(ast.Name("page"), method), [ast.Constant(part)]):
                assert getattr(page, method)(part)


@pytest.mark.long
@pytest.mark.parametrize("name", sorted(CHECKS, key=lambda name: CHECKS[name][1]))
def test_the_page_works_on_separate_hosts(name, request):
    check, fixture = CHECKS[name]
    shop = request.getfixturevalue(fixture)
    check(shop, Page(name))
    logs = "".join(log.read_text() for log in shop.root.glob("*/log"))
    assert "Traceback" not in logs
