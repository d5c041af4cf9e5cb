"""The tutorial's cluster on three hosts, from which every other page starts."""

import re
import shutil
import signal
from pathlib import Path
from subprocess import PIPE

from guide.hosts import Hosts, kill
from guide.page import Page
from support.hosts import ADMIN

NODES = "ABC"
TUTORIAL = Page("start/tutorial.md")
RUN = Page("operate/run-a-cluster.md")


def for_node(node, command):
    return re.sub(r"\bA\b", node, command)


class Shop(Hosts):
    def configure(self, more=""):
        self.save("cluster.toml", TUTORIAL.block("nodes.A.address") + more)

    def make_secret(self):
        self.run(TUTORIAL.command("paxos secret"))
        self.distribute("shop.secret")

    def prepare(self):
        """Do all that precedes the first start."""
        self.configure()
        self.make_secret()
        self.run(TUTORIAL.command("paxos init"), "A")

    def start_nodes(self, command=None):
        """Start the nodes that are down, with A's command, and wait until all have a leader."""
        if self.processes.keys() >= set(NODES):
            return
        command = command or RUN.command("paxos node --node A")
        for node in NODES:
            if node not in self.processes:
                self.start(for_node(node, command), node)
        # Each `paxos status` is a new process, so prefer cheaper signs.
        if command.startswith("paxos node --node"):
            self.wait_for(lambda: all(" ballot " in self.log_of(node) for node in NODES))
        else:
            self.wait_for(lambda: all(self.is_listening(node, 7000) for node in NODES))
            self.retry("paxos status")

    def leader(self):
        def leaders():
            found[:] = re.findall(r"(?m)^(\w) +leads", self.attempt("paxos status")[1])
            return len(found) == 1

        found = []
        self.wait_for(leaders)
        return found[0]

    def python(self, program, host=ADMIN):
        self.path(host, "program.py").write_text(program)
        return self.run("python program.py", host)

    def follow(self, transcript, host=ADMIN):
        """Run commands, and compare their output with the page's."""
        for command, shown in transcript:
            _, output = self.attempt(command.replace("curl", "curl --silent"), host)
            assert output.strip() == shown

    def run_examples(self, page, then=""):
        """Run a page's Python on the client's host, with the nodes in place of a `LocalCluster`."""
        classes, rest = page.examples()
        self.save("shop.py", classes)
        self.path(ADMIN, "program.py").write_text(f"from shop import *\n{rest}\n{then}")
        shutil.copy(Path(__file__).with_name("stand_in.py"), self.path(ADMIN))
        requests = []
        with self.spawn("python stand_in.py program.py", ADMIN, stdin=PIPE, stdout=PIPE) as client:
            try:
                for line in client.stdout:
                    if line.startswith("? "):
                        requests.append(line.split()[1:])
                        print(self._answer(*requests[-1]), file=client.stdin, flush=True)
                assert client.wait() == 0
            finally:
                kill(client)
        assert requests, "no example has used the nodes"

    def _answer(self, *request):
        match request:
            case ["leader"]:
                return self.leader()
            case ["running"]:
                return " ".join(self.processes)
            case ["open"]:
                self.start_nodes()
            case ["open", machine] | ["start", _, machine]:
                self.start_nodes(f"paxos node --node A --with shop.py:{machine}")
            case ["stop", node]:
                self.stop(node)
            case ["crash", node]:
                self.stop(node, by=signal.SIGKILL)
            case _:
                raise AssertionError(request)
        return ""
