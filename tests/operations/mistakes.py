"""Seeded sequences of an operator who runs clusters of one name on shared hosts, and errs.

Two clusters are in use at a time. Their node IDs overlap, and the directories of earlier clusters
are still around. The checks:

- The log of each node is a prefix of the log of exactly one cluster.
- No acknowledged write is lost.
- A cluster with a healthy quorum keeps committing, and each healthy member keeps up.
- A correct membership change succeeds, and none adds a directory of another cluster.
- A node that is set to join one cluster does not serve clients from one that it bootstrapped,
  unless blocked connections leave it too few answers from the intended cluster.
- A node that reports that it may be in a second cluster accepts no write.
- A wiped member that bootstraps alone reports that, once its former peers dial it.
- No node accepts the connection of a foreign one.
- The directories of two clusters are never merged into one backup.

`ambiguity.py` has the exceptions. A connection that the manual says may mix two clusters is blocked
for as long as that is so, and the sequence continues with all checks.

To run the seeds from 0 to 1999: `cd tests && python -m operations.mistakes 0 2000`.
"""

import asyncio
import errno
import sys
from collections import Counter
from contextlib import suppress
from dataclasses import replace

from operations.ambiguity import may_have_lost_its_disk, may_mistake
from operations.deployments import Deployment, Logs
from operations.hosts import TIMEOUT, Site
from operations.sequences import run_procedure, sweep, sweep_parser
from paxos.cli._client.commands import change_members
from paxos.errors import FaultError, MisuseError
from paxos.proof.rules.breakage import UNBROKEN
from paxos.runtime import LogClient, create_backup_from_dir, create_store, restore
from paxos.state_machine._classes.key_values import KeyValues
from paxos.testing._virtual_network import LATENCY
from support.early_start import starting_with_a_quorum

ACTIONS_PER_SEQUENCE = 7
CLUSTER_NAME = "site"
NAMES = "ABCDE"
PORTS = range(1, 10)
MAX_MEMBERS = 4
AMBIGUOUS = "had an ambiguous connection"

ORIGINS = {"bootstrap": 5, "init": 2, "restore": 2, "old": 1}
"""How a cluster is created. An old one has no ID of its own."""

WEIGHTS = {
    "add": 2,
    "remove": 3,
    "move": 1,
    "restart": 1,
    "replace_cluster": 3,
    "add_without_wipe": 4,
    "add_with_other_settings": 2,
    "swap_directory": 2,
    "add_beside_foreign_node": 3,
    "start_wiped_alone": 1,
    "reuse_address": 2,
    "switch_on_host": 2,
    "switch_on_cluster": 3,
    "merge_with_other": 1,
}


class CarelessOperator:
    """Performs the actions on a cluster. Each returns False if it does not apply."""

    def __init__(self, root, rng, tasks):
        self.site = Site(root, rng, tasks, Logs())
        self.cluster_of = self.site.logs.cluster_of
        self._reach = self.site.network.reach
        self.site.network.reach = self._reach_unless_ambiguous
        self._blocked = set()
        """The source and destination hosts of each ambiguous connection."""

        self.rng = rng
        self.history = []
        self.performed = Counter()
        self.clusters = []
        self.in_use = []
        self._misconfigured = set()
        """The nodes whose latest start was with the settings of another cluster."""

        self._firewalled = None
        """A host that accepts connections, but cannot open any."""

        self._backup = None

    def note(self, text):
        self.history.append(f"{self.site.now():7.3f} {text}")

    async def run(self):
        self.site.slow_down_disks()
        for _ in range(2):
            await self.found()
        await self.check()
        while self.performed.total() < ACTIONS_PER_SEQUENCE:
            action = self._draw(WEIGHTS)
            cluster = self.rng.choice(self.in_use)
            self.note(f"{action} in {cluster}")
            if await getattr(self, action)(cluster) is False:
                self.history.pop()
                continue
            self.performed[action] += 1
            await self.check()
        for cluster in reversed(self.clusters):
            self.note(f"audit {cluster}")
            self._start_members(cluster, cluster.members)
            await self.check_available(cluster)
            self._switch_off(cluster.members)
        self.site.logs.check_admissions()
        self.performed[AMBIGUOUS] = int(bool(self._blocked))

    # Random choices.

    def _draw(self, weights):
        (choice,) = self.rng.choices(list(weights), list(weights.values()))
        return choice

    def _some_of(self, nodes):
        return self.rng.sample(nodes, self.rng.randint(1, len(nodes)))

    async def _pause(self):
        await asyncio.sleep(self.rng.uniform(0, self.rng.choice([0.01, 0.3, 1.5])))

    def _free_ports(self):
        taken = [port for cluster in self.in_use for port in cluster.ports.values()]
        return [port for port in PORTS if port not in taken]

    def _new_node(self, beside, ports):
        """Return an empty directory. It often gets the ID and address of an earlier one."""
        names = [name for name in NAMES if all(node.name != name for node in beside)]
        earlier = [node for node in self.site.nodes if node.name in names and node.port in ports]
        if earlier and self.rng.random() < 0.7:
            model = self.rng.choice(earlier)
            return self.site.new_node(model.name, model.port)
        return self.site.new_node(self.rng.choice(names), self.rng.choice(ports))

    def _new_initial_members(self):
        initial_members = []
        ports = self._free_ports()
        for _ in range(self.rng.choice([1, 1, 2, 3, 3])):
            initial_members.append(self._new_node(initial_members, ports))
            ports.remove(initial_members[-1].port)
        return initial_members

    def _foreign_to(self, cluster):
        """Return the directories of the other clusters, including those that were removed."""
        others = [other for other in self.clusters if other is not cluster]
        return [node for node, owner in self.cluster_of.items() if owner in others]

    def _other_than(self, cluster):
        return next(other for other in self.in_use if other is not cluster)

    # Settings and processes.

    def settings(self, cluster, *joining):
        members = [replace(node, port=port) for node, port in cluster.ports.items()]
        return self._settings_of(members, *joining)

    def _settings_of(self, members, *joining):
        names = [node.name for node in joining]
        return self.site.settings(CLUSTER_NAME, [*members, *joining], names)

    def start(self, node, settings):
        """Start a node at its address in these settings, in place of whatever runs there."""
        port = settings.addresses[node.name].port
        self._switch_off(
            [other for other in self.site.nodes if other is node or other.port == port]
        )
        node.port = port
        listed = " ".join(f"{name}:{it.port}" for name, it in settings.addresses.items())
        joins = ", joining" if node.name in settings.joining else ""
        self.note(f"  start {self._label(node)} with {listed}{joins}")
        if node in self.cluster_of:
            addresses = {(name, it.port) for name, it in settings.addresses.items()}
            self.cluster_of[node].addresses |= addresses
        self.site.start(node, settings)

    def _label(self, node):
        return f"{node.name}:{node.port} of {self.cluster_of.get(node)}"

    def _switch_off(self, nodes):
        for node in nodes:
            if node.is_running:
                self.note(f"  kill {self._label(node)}")
                self.site.crash(node)

    def _start_members(self, cluster, nodes):
        """Start these members correctly, unless they are healthy. Their files may be outdated."""
        for node in nodes:
            if node in self._healthy(cluster):
                continue
            settings = self.settings(cluster)
            if node not in self._misconfigured:
                settings = self.rng.choice([settings, node.settings or settings])
            self._misconfigured.discard(node)
            self.start(node, settings)

    def _healthy(self, cluster):
        running = [node for node in cluster.members if node.is_running]
        return [node for node in running if node not in self._misconfigured]

    def _has_quorum(self, cluster, members):
        healthy = [node for node in self._healthy(cluster) if node in members]
        return 2 * len(healthy) > len(members)

    async def _start_quorum(self, cluster, members):
        if not self._has_quorum(cluster, members):
            self._start_members(cluster, members)
            await self.check_available(cluster)

    # Load and checks.

    async def _write(self, cluster, node):
        """Send a write to this node only, and return whether it was acknowledged."""
        key = self.site.logs.new_key(cluster)
        was_disputed = _is_disputed(node)
        async with LogClient(node.settings, node_id=node.name, pinned=True) as client:
            try:
                await client.call(KeyValues.put.call(key, ""), timeout=0.5)
            except (FaultError, MisuseError) as error:
                self.note(f"  write to {self._label(node)}: {error}")
                return False
        assert not (was_disputed and _is_disputed(node)), f"astray: {self._label(node)} is disputed"
        cluster.acknowledged.add(key)
        return True

    async def check(self):
        for cluster in self.clusters:
            if self._has_quorum(cluster, cluster.members):
                await self.check_available(cluster)
        self._check_safety()

    def _check_safety(self):
        self.site.check()
        self.site.logs.check_states()
        for cluster in self.clusters:
            for node in cluster.members:
                if node.process is not None:
                    assert not node.process.was_removed, f"{node} stopped, but was not removed"

    async def _reach_unless_ambiguous(self, source, port):
        listener = await self._reach(source, port)
        if source is self._firewalled:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "a firewall rejects the connection")
        hosts = (source, listener.host)
        nodes = [node for node in self.site.nodes if node.server and node.process.host in hosts]
        if len(nodes) == 2 and self._is_ambiguous(*nodes):
            self._blocked.add(hosts)
            raise ConnectionRefusedError(errno.ECONNREFUSED, "the connection is ambiguous")
        return listener

    def _is_ambiguous(self, node, peer):
        own, other = self._picked_by(node), self._picked_by(peer)
        if own is None or other is None or own is other:
            return False
        return may_mistake(node, own, peer, other) or may_mistake(peer, other, node, own)

    def _picked_by(self, node):
        """Return a node's cluster. A joining node has picked one before its first write."""
        binding = node.server._guard.binding
        if node in self.cluster_of or binding is None:
            return self.cluster_of.get(node)
        known = [it for it in self.cluster_of if (it.name, it.incarnation) in binding.recorded]
        return self.cluster_of[known[0]] if known else None

    async def _attempts(self, what):
        """Yield until the caller has succeeded, and fail if that takes too long."""
        deadline = self.site.now() + TIMEOUT
        while True:
            self._check_safety()
            assert self.site.now() < deadline, f"stuck: waiting until {what}"
            yield
            await asyncio.sleep(0.05)

    async def check_available(self, cluster):
        healthy = self._healthy(cluster)
        async for _ in self._attempts(f"{cluster} commits"):
            self._switch_off(self._witnesses_against(cluster))
            leaders = [node for node in cluster.members if node.server and node.server.leads]
            if leaders and await self._write(cluster, self.rng.choice(leaders)):
                break
        for node in healthy:
            async for _ in self._attempts(f"{self._label(node)} has all acknowledged writes"):
                if node.server and cluster.acknowledged <= node.server.machine.values.keys():
                    break

    def _witnesses_against(self, cluster):
        """Return the nodes for whose sake a member refuses clients. Few members may do so."""
        witnesses = []
        for node in self._healthy(cluster):
            if _is_disputed(node):
                assert may_have_lost_its_disk(node, cluster), f"silenced: {self._label(node)}"
                witnesses += [it for it in self._foreign_to(cluster) if _expects(it, node)]
        return witnesses

    # New clusters.

    async def create(self, initial_members, origin):
        """Prepare the directories of a new cluster, and start its nodes."""
        ports = {node: node.port for node in initial_members}
        cluster = Deployment(f"{origin}-{len(self.clusters)}", origin, initial_members, ports)
        self.note(f"found {cluster}")
        for node in initial_members:
            self.cluster_of[node] = cluster
            node.writes_origin = origin != "old"
            if origin == "init":
                create_store(self.settings(cluster), node.name, node.path)
            elif origin == "restore":
                await self._restore(cluster, node)
        self.clusters.append(cluster)
        self.in_use.append(cluster)
        self._start_members(cluster, initial_members)
        return cluster

    async def found(self):
        initial_members = self._new_initial_members()
        cluster = await self.create(initial_members, self._draw(ORIGINS))
        if self.rng.random() < 0.3:  # one host was not wiped, which the operator notices later
            await self.swap_directory(cluster)
            self._start_members(cluster, initial_members)
            await self._restart_if_refused(cluster)
        elif self.rng.random() < 0.5:
            await self._interrupt_first_start(cluster)
        await self.site.until(
            lambda: all(node.server for node in initial_members),
            f"{cluster} starts",
            interval=0.005,
        )
        if self.rng.random() < 0.25:  # usually before the first entry
            self._switch_off(self._some_of(initial_members))
        else:
            for _ in range(self.rng.choice([1, 1, 6])):
                await self.check_available(cluster)

    async def _interrupt_first_start(self, cluster):
        """Crash an initial member, and let the others get as far as they can without it."""
        node = self.rng.choice(cluster.members)
        self.note(f"  crash before a sync: {self._label(node)}")
        await self.site.crash_before_sync(node, self.rng.randint(1, 30), timeout=0.3)
        await asyncio.sleep(self.rng.uniform(0, 0.3))
        self._start_members(cluster, [node])

    async def _restart_if_refused(self, cluster):
        """A node rightly exits if the last answer of the wrong directory was still in transit."""
        nodes = cluster.members
        await self.site.until(
            lambda: all(it.server for it in nodes) or any(it.process.refusal for it in nodes),
            f"{cluster} starts",
            interval=0.005,
        )
        self._start_members(cluster, nodes)

    async def _restore(self, cluster, node):
        """Restore the same backup each time, as for staging and production."""
        if self._backup is None:
            self._backup = await self._back_up_other_name()
        file, keys = self._backup
        restore(file, self.settings(cluster), node.name, node.path, clock=self.site.unix_time)
        cluster.submitted |= keys
        cluster.acknowledged |= keys

    async def _back_up_other_name(self):
        node = self.site.new_node("Z", PORTS.stop)
        source = Deployment("source", "bootstrap", [node], {node: node.port})
        self.cluster_of[node] = source
        self.start(node, self.site.settings("source", [node]))
        await self.check_available(source)
        await self.site.stop(node)
        file = self.site.new_path()
        create_backup_from_dir(node.path, file, KeyValues)
        return file, source.acknowledged

    async def replace_cluster(self, cluster):
        """Give up a cluster, perhaps without stopping all of it, and reuse its hosts."""
        self.in_use.remove(cluster)
        self._switch_off(self.rng.choice([cluster.members, self._some_of(cluster.members)]))
        await self.found()

    # Membership changes.

    async def _run_members(self, settings, seconds, add=(), remove=(), move=()):
        """Run `paxos members`, and return whether it succeeded."""
        self.note(
            f"  members of {list(settings.addresses)}: add {add}, remove {remove}, move {move}"
        )
        try:
            await change_members(settings, seconds, add, remove, move)
        except (FaultError, MisuseError) as error:
            self.note(f"  {error}")
            return False
        return True

    async def _change(self, cluster, **change):
        """Change the members. If that is refused, leave the unhealthy ones out of the file."""
        settings = self.settings(cluster)
        async for _ in self._attempts(f"the members of {cluster} change"):
            self._switch_off(self._witnesses_against(cluster))
            if await self._run_members(settings, TIMEOUT / 2, **change):
                break
            if "add" in change:  # a new node cannot find a leader whose address no file or log has
                self._start_members(cluster, _leaders_at_other_addresses(cluster))
            settings = self._settings_of(self._healthy(cluster))

    async def join(self, cluster, node, firewalled_for=0.0):
        """Add an empty directory, and sometimes kill a member as soon as the command returns."""
        self._switch_off([it for it in self.site.nodes if it.port == node.port])
        await self._start_quorum(cluster, cluster.members)
        await self.check_available(cluster)
        namesakes = [it for it in self.site.nodes if it.name == node.name]
        self._switch_off([it for it in namesakes if self.cluster_of.get(it, cluster) is cluster])
        self.cluster_of[node] = cluster
        only_healthy = self._settings_of(self._healthy(cluster), node)
        self.start(node, self.rng.choice([self.settings(cluster, node), only_healthy]))
        if firewalled_for:  # it stays unbound, while other clusters may dial it
            await self.site.until(lambda: node.server, f"{node} serves", interval=LATENCY / 2)
            self._firewalled = node.process.host
            await asyncio.sleep(firewalled_for)
            self._firewalled = None
        await self.site.until(lambda: node.server, f"{node} serves")
        await self._change(cluster, add=[str(node)])
        cluster.ports[node] = node.port
        if self.rng.random() < 0.3:
            self._switch_off([self.rng.choice(cluster.members)])

    async def add(self, cluster):
        if len(cluster.members) == MAX_MEMBERS:
            return False
        return await self.join(cluster, self._new_node(cluster.members, self._free_ports()))

    async def remove(self, cluster):
        """Remove a member, and often kill it as soon as the command returns."""
        if len(cluster.members) == 1:
            return False
        node = self.rng.choice(cluster.members)
        await self._start_quorum(cluster, cluster.members)
        await self._start_quorum(cluster, [it for it in cluster.members if it is not node])
        await self._change(cluster, remove=[node.name])
        del cluster.ports[node]
        if self.rng.random() < 0.6:
            self._switch_off([node])
        return True

    async def move(self, cluster):
        await self._start_quorum(cluster, cluster.members)
        node = self.rng.choice(self._healthy(cluster))
        cluster.ports[node] = self.rng.choice(self._free_ports())
        self.start(node, self.settings(cluster))
        await self.site.until(lambda: node.server, f"{node} serves")
        await self._change(cluster, move=[str(node)])

    async def restart(self, cluster):
        nodes = self._some_of(cluster.members)
        self._switch_off(nodes)
        self._start_members(cluster, nodes)

    # Mistakes.

    async def add_without_wipe(self, cluster):
        """Try to add a host that still has its directory from another cluster."""
        names = [node.name for node in cluster.members]
        nodes = [node for node in self._foreign_to(cluster) if node.name not in names]
        if not nodes:
            return False
        node = self.rng.choice(nodes)
        await self._start_quorum(cluster, cluster.members)
        self._switch_off([node])
        if node.port in cluster.ports.values():
            node.port = self.rng.choice(self._free_ports())
        self._misconfigured.add(node)
        self.start(node, self.settings(cluster, node))
        await asyncio.sleep(0.5)
        await self._check_serves_no_clients(node, cluster)
        settings = self.rng.choice([node.settings, self.settings(cluster)])
        was_added = await self._run_members(settings, 0.5, add=[str(node)])
        self._check_safety()
        assert not was_added, f"mixed: {self._label(node)} was added to {cluster}"
        return True

    async def _check_serves_no_clients(self, node, cluster):
        own = self.cluster_of[node]
        if node in own.initial_members and self._healthy(cluster) == cluster.members:
            is_served = await self._write(own, node)
            if not self._has_enough_answers(node, cluster):
                return  # it serves its own cluster until then
            assert not is_served, f"astray: {self._label(node)} serves the clients of {cluster}"

    def _has_enough_answers(self, node, cluster):
        """Whether a misplaced node can ask most members, or any if it is a cluster of its own."""
        routes = {(node.process.host, member.process.host) for member in cluster.members}
        answers = len(routes - self._blocked)
        is_alone = node.server and set(node.server.node.log.voters) == {node.name}
        return answers > (0 if is_alone else len(routes) / 2)

    async def add_with_other_settings(self, cluster):
        """Start an empty directory with the other cluster's file, and then correct the file."""
        other = self._other_than(cluster)
        members = [*cluster.members, *other.members]
        if len({node.name for node in members}) == len(NAMES):
            return False
        node = self._new_node(members, self._free_ports())
        for target in (other, cluster):
            self.start(node, self.settings(target, node))
            await self._pause()
        return True

    async def swap_directory(self, cluster):
        """Start a member with the directory that has its ID in another cluster."""
        names = [node.name for node in cluster.members]
        nodes = [node for node in self._foreign_to(cluster) if node.name in names]
        if not nodes:
            return False
        node = self.rng.choice(nodes)
        self._misconfigured.add(node)
        self.start(node, self.settings(cluster))
        await self._pause()
        return True

    async def add_beside_foreign_node(self, cluster):
        """Add a node while a directory of another cluster answers for one of three members."""
        if len(cluster.members) != 3:
            return False
        self._start_members(cluster, cluster.members)
        await self.check_available(cluster)
        if not await self.swap_directory(cluster):
            return False
        return await self.add(cluster)

    async def start_wiped_alone(self, cluster):
        """Start a member without its volume, and with a cluster file that lists no peers."""
        if len(cluster.members) == 1:
            return False
        self._start_members(cluster, cluster.members)
        await self.check_available(cluster)
        member = self.rng.choice(cluster.members)
        if not any(_knows(peer, member) for peer in cluster.members if peer is not member):
            return False
        node = self.site.new_node(member.name, member.port)
        second = await self.create([node], "bootstrap")
        self.in_use.remove(second)
        await self.site.until(lambda: _is_disputed(node), f"{node} reports a second cluster")
        await self._write(second, node)
        self._start_members(cluster, [member])
        return True

    async def reuse_address(self, cluster):
        """Wipe a host of the other cluster, without removing it there, and add it to this one."""
        other = self._other_than(cluster)
        ports = [port for port in other.ports.values() if port not in cluster.ports.values()]
        if not ports or len(cluster.members) == MAX_MEMBERS:
            return False
        node = self._new_node(cluster.members, ports)
        return await self.join(cluster, node, firewalled_for=self.rng.choice([0.0, 0.5, 1.2]))

    async def merge_with_other(self, cluster):
        """Try to back up a member's directory together with one of another cluster."""
        nodes = [self.rng.choice(cluster.members), self.rng.choice(self._foreign_to(cluster))]
        paths = [node.path for node in nodes]
        with suppress(MisuseError):
            create_backup_from_dir(paths, self.site.new_path(), KeyValues)
            raise AssertionError(f"mixed: a backup merges {list(map(self._label, nodes))}")

    async def switch_on_host(self, _):
        return await self._switch_on([self.rng.choice(self.site.nodes)])

    async def switch_on_cluster(self, _):
        return await self._switch_on(self.rng.choice(self.clusters).members)

    async def _switch_on(self, nodes):
        """Start those of these nodes whose address is free, with their last settings."""
        taken = [node.port for node in self.site.nodes if node.is_running]
        nodes = [node for node in nodes if node.port in PORTS and node.port not in taken]
        if not nodes:
            return False
        for node in nodes:
            self.start(node, node.settings)
        await self._pause()
        return True


def _is_disputed(node):
    return node.server is not None and "second cluster" in node.server.not_ready_reason()


def _leaders_at_other_addresses(cluster):
    moved = [node for node, port in cluster.ports.items() if node.port != port]
    return [node for node in moved if node.server and node.server.leads]


def _knows(node, peer):
    """Whether a node's log names the directory of this peer."""
    members = node.server.status().members
    return any(incarnation == peer.incarnation for _, incarnation, _ in members)


def _expects(node, peer):
    """Whether a node runs, and its log has a member with the ID of this peer."""
    return node.server is not None and peer.name in node.server.node.log.voters


def run_sequence(seed, breakage=UNBROKEN):
    """Run one sequence, and return how often it performed each action."""
    with starting_with_a_quorum():  # it may switch off a member before the others have met it
        return run_procedure(CarelessOperator.run, seed, breakage, CarelessOperator)


if __name__ == "__main__":
    sys.exit(sweep(run_sequence, sweep_parser().parse_args()))
