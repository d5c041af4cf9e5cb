"""The steps from the manual of which the actions are made, and the checks between them."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager, contextmanager
from dataclasses import replace
from string import ascii_uppercase

from operations.hosts import TIMEOUT
from operations.swarm.app import holds
from operations.swarm.clients import Clients
from operations.swarm.features import ACTIONS, first_release_of
from operations.swarm.site import ALARM, NEEDS_OBJECTS
from operations.swarm.status import run_status
from paxos import PaxosError
from paxos.runtime import LogClient
from paxos.runtime._recovery.repair import repair
from paxos.state_machine._disk.stored import is_ahead

RECORD_SECONDS = 0.5
"""A node has recorded its results this long after it has applied them, even on a slow disk."""

VERDICT_SECONDS = 40
"""A node with a quorum has checked its replay after this time."""

COMPARISON_SECONDS = 3.5
"""After writes pause, nodes sample and compare their states within this time."""


def _check_sessions(node):
    """A snapshot must restore even the totals and indexes, which matter only at a distant limit."""
    sessions = node.server.replica._executor.sessions
    loaded = sessions.of_parts(sessions.parts(), sessions.limits)
    loaded.raise_level(sessions.level)  # a snapshot has it in its description
    # The details of errors are not replicated. The other two are bounds that only save work.
    local = {"_detailed", "_may_have_large", "_sure_window"}
    for name, value in vars(sessions).items():
        if name not in local:
            assert getattr(loaded, name) == value, f"wrong replica: a snapshot changes {name}"


class Operator:
    """Between two actions, all members are healthy, and run `release`."""

    def __init__(self, site, rng, switches):
        self.site = site
        self.rng = rng
        self.note = site.note
        self.switches = switches
        self.release = first_release_of(switches)
        self.clients = Clients(site, rng, self.release)
        self.cluster_name = "shop"
        self.members = []
        self.backup = None
        """The latest backup, until it is restored."""

        self.has_boundary = True
        """False if the cluster was restored from a state that was already converted."""

        self.performed = Counter()
        self.steps = []
        """The actions in progress, from the outermost. They remain after a failure."""

        self._joined = set()

    # Actions.

    @property
    def situation(self):
        """The tags of the release, "peers" if a member can be spared, and "v2_active"."""
        tags = set(self.release)
        if tags & NEEDS_OBJECTS:
            tags.add("objects")
        if len(self.members) >= 3:
            tags.add("peers")
        if any(node.shop.active_version == 2 for node in self.members if node.server):
            tags.add("v2_active")
        return tags

    @property
    def has_large_state(self):
        """Whether nodes compare their states only at snapshots and scans."""
        return bool(self.switches & {"large_state", "huge_state"})

    async def act(self):
        """Perform one of this seed's actions, and check all replicas. Return whether to go on."""
        situation = self.situation
        enabled = [ACTIONS[name] for name in sorted(self.switches.intersection(ACTIONS))]
        possible = [action for action in enabled if holds(action.needs, situation)]
        if not possible:
            return True
        (action,) = self.rng.choices(possible, [action.weight for action in possible])
        with self.step(action.perform.__name__):
            await action.perform(self)
            await self.check_replicas()
        return not action.is_last

    @contextmanager
    def step(self, name):
        """Count a step, and name it in a failure."""
        self.note(name)
        self.steps.append(name)
        yield
        self.site.check()
        self.performed[self.steps.pop()] += 1

    async def one_of(self, procedures, *arguments):
        procedure = self.rng.choice(procedures)
        with self.step(procedure.__name__):
            await procedure(self, *arguments)

    def chance(self, share):
        return self.rng.random() < share

    async def pause(self, *choices):
        await asyncio.sleep(self.rng.choice(choices) * self.rng.uniform(0.7, 1))

    # Processes.

    def settings(self):
        joining = [node.name for node in self.members if node in self._joined]
        if len(joining) == len(self.members):
            joining.pop(0)
        return self.site.settings(self.cluster_name, self.members, joining)

    def new_node(self, *, joins=False):
        index = len(self.site.nodes)
        node = self.site.new_node(ascii_uppercase[index], index + 1)
        node.release = self.release
        if joins:
            self._joined.add(node)
        return node

    def others(self, *nodes):
        return [node for node in self.members if node not in nodes]

    def shuffled(self, nodes):
        return self.rng.sample(nodes, len(nodes))

    def start(self, *nodes, **local_settings):
        for node in nodes:
            if not node.is_running:
                self.note(f"  start {node} {sorted(node.release - self.switches)} {local_settings}")
                self.site.start(node, replace(self.settings(), **local_settings))

    async def start_cluster(self):
        self.start(*self.members)
        await self.until_ready()
        await self.clients.connect(self.settings())

    def way_to_end(self):
        return self.rng.choice(["stops", *sorted(self.switches & {"kills", "power_cuts"})])

    async def end(self, *nodes, way=None):
        """End these processes at once, by default in any way that this seed has."""
        way = way or self.way_to_end()
        self.note(f"  {way}: {' '.join(map(str, nodes))}")
        self.performed[way] += len(nodes)
        if way == "stops":
            await asyncio.gather(*map(self.site.stop, nodes))
            return
        for node in nodes:
            if way == "kills":
                self.site.kill(node)
            else:
                self.site.cut_power(node)

    async def deploy(self, release, nodes=None):
        """Restart nodes with a release, one at a time. By default, it is the cluster's new one."""
        if nodes is None:
            nodes = self.shuffled(self.members)
            self.release = release
        for node in nodes:
            await self._restart_with(node, release, self.way_to_end())
            await self.clients.work(self.rng.randint(0, 1))

    async def _restart_with(self, node, release, way):
        await self.end(node, way=way)
        node.release = release
        self.start(node)
        await self.until_ready([node])

    @asynccontextmanager
    async def disturbed(self, nodes):
        """In some seeds, restart one of these nodes during the block."""

        async def disturb(node):
            await self.pause(0.002, 0.01, 0.05, 0.3)
            await self.end(node)
            await self.pause(0, 0.3)
            self.start(node)

        async with asyncio.TaskGroup() as tasks:
            if "faults_in_procedures" in self.switches:
                tasks.create_task(disturb(self.rng.choice(nodes)))
            yield

    # Commands.

    async def insist(self, command):
        """Run a command again until it succeeds, as after an election or a restart."""
        deadline = self.site.now() + TIMEOUT
        while True:
            try:
                return await command()
            except PaxosError as error:
                self.note(f"  {error!r}")
                self.site.check()
                if self.site.now() > deadline:
                    raise AssertionError(f"needless refusal: {error!r}") from error
            await asyncio.sleep(0.5)

    def admin(self):
        return LogClient(self.settings())

    async def leader(self):
        def leaders():
            return [node for node in self.members if node.server and node.server.leads]

        await self.until(lambda: len(leaders()) == 1, "one node leads")
        return leaders()[0]

    async def follower(self):
        return self.rng.choice(self.others(await self.leader()))

    async def make_leader(self, node):
        async with self.admin() as client:
            while await self.leader() is not node:
                await self.insist(lambda: client.transfer_leadership(node.name))
                await asyncio.sleep(0.1)

    async def compare(self):
        """Run `paxos status --compare`, and return its error."""
        self.performed["comparisons"] += 1
        report = await run_status(self.site, self.settings(), compare=True)
        return report.error

    async def repair(self, node, source):
        await self.end(node)
        self.note(f"  repair {node} from {source}")
        self.performed["repairs"] += 1
        await self.insist(lambda: repair(self.settings(), node.path, source.name, TIMEOUT))
        if "power_cuts" in self.switches:
            self.site.cut_power(node)
        node.may_refuse = False
        self.start(node)

    # Checks.

    async def until(self, condition, what):
        await self.site.until(condition, what, interval=0.1)

    async def happens(self, condition, seconds):
        """Return whether a condition becomes true in time."""
        deadline = self.site.now() + seconds
        while not condition() and self.site.now() < deadline:  # noqa: ASYNC110 - in virtual time
            await asyncio.sleep(0.1)
        return bool(condition())

    async def until_logged(self, pattern):
        await self.until(
            lambda: any(node.has_logged(pattern) for node in self.members), f"a node logs {pattern}"
        )

    async def until_ready(self, nodes=None):
        for node in nodes or self.members:
            await self.until(lambda node=node: node.is_ready, f"{node} is ready")

    def has_caught_up(self, node):
        """Whether a node has applied each entry that any node has ever known to be chosen."""
        last = max(self.site.logs.slots(self.cluster_name), default=-1)
        return node.server is not None and node.server.replica.applied_below > last

    def _is_comparable(self, node):
        if "once" in self.release and not node.runs_once:
            return False
        # A crash during a commit can leave the database with an entry that no node has reported
        # as chosen. The timers and jobs don't reflect it until a leader gets it chosen again.
        return self.has_caught_up(node) and not is_ahead(node.server.machine)

    def problem_of(self, node):
        return self.clients.ledger.problem_in(node.state)

    async def check_replicas(self, nodes=None):
        """Check that these nodes catch up, agree with all answers and each other, and serve."""
        nodes = nodes or self.members
        await self.until(lambda: all(map(self._is_comparable, nodes)), "all have caught up")
        states = [node.state for node in nodes]
        for node, state in zip(nodes, states, strict=True):
            problem = self.clients.ledger.problem_in(state)
            assert not problem, f"wrong replica: {problem} on {node}"
            assert state == states[0], f"wrong replica: {node} differs from {nodes[0]}"
            _check_sessions(node)
        if "once" in self.release:
            snapshots = {b"".join(node.server.machine.snapshot()) for node in nodes}
            assert len(snapshots) == 1, "wrong replica: the nodes hold different bytes"
        await self.until_ready(nodes)

    async def until_timers_fire(self):
        node = self.members[0]

        def have_fired():
            return self.has_caught_up(node) and not self.clients.ledger.due_timers_in(node.state)

        await self.until(have_fired, "the timers fire")

    async def until_saved(self):
        """Make sure that not even the backup of a minority ends in the middle of this action."""
        await self.check_replicas()
        await self.clients.order("basic")
        await asyncio.sleep(RECORD_SECONDS)

    async def check_time(self):
        """Check that an order's timestamp is within the range of the hosts' clocks."""
        offsets = [node.clock_offset for node in self.site.nodes]
        earliest = self.site.unix_time() + min(offsets) - 2
        await self.clients.order("basic")
        latest = self.site.unix_time() + max(offsets) + 1
        await self.check_replicas()
        if self.clients.shop.has_clock():
            at = self.members[0].state.events[self.clients.ledger.length - 1].at
            assert earliest <= at <= latest, f"wrong answer: the time is off by {at - latest:.1f} s"

    @contextmanager
    def expecting(self, pattern):
        """Allow the nodes to log such errors."""
        self.site.expected_errors.append(pattern)
        yield
        self.site.expected_errors.remove(pattern)

    def has_alarm(self):
        return any(node.has_alarm for node in self.members)

    @asynccontextmanager
    async def expecting_alarms(self):
        """Allow alarms. The block must resolve their cause, after which they must end."""
        with self.expecting(ALARM):
            yield
            await self.check_replicas()
            await self.until(lambda: not self.has_alarm(), "the alarm ends")
