"""The workload of a log's run (clients and an administrator), and its final liveness checks.

The limits below are measured in election timeouts ("windows").
"""

from collections.abc import Callable
from contextlib import suppress
from typing import ClassVar, cast

from paxos._wire import rpc as calls
from paxos._wire.rpc import Answered, LogReply
from paxos.errors import MisuseError
from paxos.log.entries import Limits
from paxos.log.events import EntryChosen, LogEvent, Removed
from paxos.log.reads import TIMEOUTS_TO_READ
from paxos.log.slots import LogState, VoteRecord, records_since
from paxos.messages import LeaderChanged, LeadershipAcquired, LeadershipLost, Proposal
from paxos.proof.scenario.cluster import has_quorums
from paxos.proof.scenario.commands import Instruction
from paxos.proof.scenario.trace import (
    AnyEnvelope,
    Crashed,
    Ended,
    JobBegan,
    JobEnded,
    Question,
    SaveBegan,
    Told,
)
from paxos.proof.sim.log import commands
from paxos.proof.sim.log._bursts import BurstClient
from paxos.proof.sim.log._small_disks import SmallDisks
from paxos.proof.sim.log.calls import Calls
from paxos.proof.sim.log.clients import KeyValueClient, SimulatedClient
from paxos.proof.sim.log.histories import Histories
from paxos.proof.sim.log.key_value import KeyValueAsk
from paxos.proof.sim.log.members import Administrator
from paxos.proof.sim.log.nemesis import Nemesis
from paxos.proof.sim.log.nodes import service_of
from paxos.proof.sim.log.overload import OverloadPhase, write_largest_value
from paxos.proof.sim.log.pipes import Pipes
from paxos.proof.sim.log.plan import LogPlan
from paxos.proof.sim.log.sharing import SharedObjectsWorkload
from paxos.proof.sim.log.situations import Situations
from paxos.proof.sim.log.visitors import Visitors
from paxos.proof.sim.plan import CALM, Outage, rng_for
from paxos.proof.sim.run import Run
from paxos.proof.sim.timeline import Action
from paxos.state_machine._calls.sessions import SUCCESSES, ClientRequest, encode_request
from paxos.store._disk_tasks import AddChunk, AddPiece, InstallFetched, OpenFetched

WINDOWS_TO_WRITE = 40.0
"""The time limit for a write after the last fault, no matter which faults came before.

Backoffs may have doubled six times (`Timing.delay`: at most 5 s, or 16 election timeouts). Then a
leader must be elected, and a new member may have to catch up.
"""

TRANSFERS_TO_WRITE = 3
"""How often the open entries may cross a link before that write, which extends its limit: from the
old leader, in a promise, and from the new leader.
"""

WINDOWS_TO_REPLY = 80.0
"""The time limit for each client to get a reply. It may first try nodes that are down or hung."""

WINDOWS_TO_APPLY = 20.0
"""The time limit for all healthy nodes to catch up, possibly by fetching a snapshot."""

WINDOWS_TO_DRAIN = TIMEOUTS_TO_READ + 1.0
"""The time limit for a node to reply to all earlier calls, in its own election timeouts."""


class LogWorkload:
    """The `Driver` of a log's run, which keeps the nodes busy."""

    _calls_class: ClassVar[type[Calls]] = Calls
    _client_class: ClassVar[type[SimulatedClient]] = KeyValueClient

    def __init__(self, run: Run, plan: LogPlan) -> None:
        self.run = run
        self.plan = plan
        self.time = run.time
        self.histories = Histories()
        self.hang_ups = plan.hang_ups
        """The probability that a message between two nodes breaks their connection."""

        self.calls = self._calls_class(run, plan)
        self.members = Administrator(run, plan, self.calls)
        self.may_lose = self.members.may_lose
        """Takes a node ID, and tells whether quorums would remain if that node lost its disk."""

        self.situations = Situations(run)
        self._nemesis = Nemesis(run, plan, self.calls, self.members)
        self.observers: list[object] = [
            self,
            self.calls,
            self.members,
            self.situations,
            self._nemesis,
        ]
        rng = rng_for(plan.seed, "clients")
        self.clients: list[SimulatedClient] = [
            self._client_class(n, rng, self.calls, self.histories)
            for n in range(plan.profile.clients)
        ]
        # `pipes` models the connections between nodes, and `sharing` uses the shared objects.
        self.pipes = None if plan.hardware is None else Pipes(run, plan.hardware)
        if self.pipes is not None:
            self.observers.append(self.pipes)
        self.sharing: SharedObjectsWorkload | None = None
        if plan.sharing is not None:
            self.sharing = SharedObjectsWorkload(run, self.calls, self.histories, plan.sharing)
            self.clients += self.sharing.clients
            self.observers += self.sharing.observers

    # The `Driver` interface.

    def begin(self) -> tuple[Action, ...]:
        """Start the clients, and schedule the membership changes.

        Return the actions to cancel when the faults end.
        """
        self.time.tick_delay = self.plan.tick_delay
        for turn in self.plan.turns:
            self.time.put(turn.at, self.members.act, turn.what)
        for client in self.clients:
            client.act()
        if self.plan.has_bursts:
            BurstClient(self.calls).act()
        self.time.put(0.0, self._nemesis.probe)
        if self.sharing is not None:
            self.sharing.begin()
        if self.plan.overload is not None:
            write_largest_value(self.calls)
        if self.plan.has_small_disks:
            SmallDisks(self.run, self.plan).begin()
        if self.plan.cluster.release is None:
            Visitors(self.run, self.plan, self.calls).begin()
        return (self.members.act,)

    def transmit(self, envelope: AnyEnvelope) -> None:
        if self.pipes is None:
            self.time.leave(envelope)
        else:
            self.pipes.send(envelope)

    def write_time(self, began: SaveBegan | JobBegan) -> float:
        """Return the time to write the commands of a save, or the snapshot data of a job."""
        job = began.job if isinstance(began, JobBegan) else None
        if self.plan.install_time and isinstance(job, OpenFetched | InstallFetched):
            return self.time.rng.uniform(0.0, self.plan.install_time)
        if self.plan.hardware is None:
            return 0.0
        if isinstance(began, SaveBegan):
            saved = self.run.stage.servers[began.node_id].acknowledged
            size = _bytes_to_save(saved, cast("LogState[bytes]", began.state))
        elif isinstance(began.job, AddChunk | AddPiece):
            size = len(began.job.data)
        else:
            size = 0
        return size / self.plan.hardware.disk_rate

    def arrival(self, envelope: AnyEnvelope) -> Instruction | None:
        """Return the command that delivers a message, or occasionally breaks its connection."""
        if self._nemesis.intercepts(envelope):
            return None
        if self.hang_ups and self.time.rng.random() < self.hang_ups:
            return self._hang_up_command(envelope.sender.node_id, envelope.recipient)
        return self.run.stage.nodes.delivery_of(envelope)

    def check_progress(self) -> None:
        """End all faults, check that the log makes progress, and check the histories."""
        LogHealing(self).check_progress()
        ledger = self.members.checker.ledger
        self.histories.check_repeats(ledger.executions, self.run.verdicts)
        self.histories.check(ledger.positions, self.run.verdicts)

    # Events.

    def on_told(self, told: Told) -> None:
        event = cast("LogEvent[bytes]", told.event)
        if isinstance(event, EntryChosen | LeadershipAcquired | LeadershipLost | LeaderChanged):
            self.time.changes += 1
        if isinstance(event, EntryChosen):
            for deposed in self.run.stage.leaders.below(event.proposal.id):
                self._probe(deposed)
        elif isinstance(event, LeadershipAcquired):
            self._probe(told.node_id)
        elif isinstance(event, Removed):
            self.time.put(self.time.now, self._retire, told.node_id)

    def _retire(self, node_id: str) -> None:
        """Shut down a removed node for good, unless a pending change adds it again."""
        deciding = self.members.deciding_from(self.members.checker.witness.chosen_below)
        if self.plan.retires and all(config.incarnation_of(node_id) is None for config in deciding):
            self.run.crash(node_id)
            self.run.lost.add(node_id)
            self.time.changes += 1

    def on_crashed(self, crashed: Crashed | Ended) -> None:
        """Break the node's connections to its clients and peers."""
        node_id = crashed.node_id
        run = self.run
        run.time.schedules[node_id].invalidate()
        for user in (*self.clients, *(() if self.sharing is None else self.sharing.programs)):
            user.line.node_ended(node_id)
        for other, server in run.stage.servers.items():
            if server.process is not None and node_id in server.process.connected:
                late = self.time.rng.uniform(*CALM.latency)
                run.put_for(other, late, self._hang_up, node_id, other)

    def _hang_up(self, sender: str, recipient: str) -> None:
        if (command := self._hang_up_command(sender, recipient)) is not None:
            self.run.do(recipient, command)

    def _hang_up_command(self, sender: str, recipient: str) -> commands.HangUp | None:
        process = self.run.process(recipient)
        is_connected = process is not None and sender in process.connected
        return commands.HangUp((sender, recipient)) if is_connected else None

    def on_progress(self, _: JobEnded | commands.Applied) -> None:
        self.time.changes += 1

    def _probe(self, node_id: str) -> None:
        """Query a leader that is new, or does not know yet that it is deposed.

        If the leader is paused, the query is the first input that it handles on resuming.
        """
        at = max(self.time.now, self.time.schedules[node_id].paused_until)
        query = calls.Ask(0, self.calls.query_of(KeyValueAsk("get", "k0")), False)
        self.time.put(at, self.calls.ask, node_id, query, first=True)
        if self.time.rng.random() < 0.1:
            self.time.put(at, self.calls.ask, node_id, calls.AskForTransfer(0, node_id), first=True)


def _bytes_to_save(saved: LogState[bytes], state: LogState[bytes]) -> int:
    """Return the size of the entries that a disk with `saved` lacks."""
    votes = [record for record in records_since(saved, state) if isinstance(record, VoteRecord)]
    return sum(Limits[bytes]().weight(vote.proposal.value) for vote in votes)


def _bytes_of_open_votes(state: LogState[bytes]) -> int:
    votes = state.votes[state.chosen_below - state.first :]
    return sum(Limits[bytes]().weight(vote.value) for vote in votes if isinstance(vote, Proposal))


def _bytes_of_commands(questions: list[Question[calls.LogCall]]) -> int:
    requests = {each.call.request for each in questions if isinstance(each.call, calls.Submit)}
    return sum(map(len, requests))


class LogHealing:
    """The last phase of a run: the faults end, quorums are healthy, and the log must recover."""

    def __init__(self, driver: LogWorkload) -> None:
        self.healthy: list[str] = []
        self.unhealthy: dict[str, Outage] = {}
        self._driver = driver
        self._run = driver.run
        self._checker = driver.members.checker
        self._window = driver.plan.cluster.timing.window
        self._writes = 0
        self._written: int | None = None

    def check_progress(self) -> None:
        """Run until all liveness goals are met. Exceeding a limit is a violation."""
        self._driver.hang_ups = 0.0  # stop breaking connections
        self._run.heal()
        self._draw_unhealthy()  # permanent faults, at nodes that the quorums do not need
        self._write()  # keeps retrying, and sets `_written` once a write is acknowledged
        transfer_time = self._transfer_time(self._open_bytes())
        limit = WINDOWS_TO_WRITE + TRANSFERS_TO_WRITE * transfer_time / self._window
        if not self._run.within("write", limit, lambda: self._written is not None):
            self._report_no_progress(
                f"no write is acknowledged within {limit:.0f} election timeouts"
            )
            return
        if not self._run.within("client", WINDOWS_TO_REPLY, self._clients_get_replies()):
            sentence = f"a client gets no reply within {WINDOWS_TO_REPLY:.0f} election timeouts"
            self._run.verdicts.report("clients-go-on", sentence)
            return
        for client in self._driver.clients:
            client.is_stopped = True
        sharing = self._driver.sharing
        if sharing is not None and not sharing.check_progress(self._healthy_members()):
            return
        if not self._run.within("apply", WINDOWS_TO_APPLY, self._all_have_applied):
            applied_by_node = {member: self._applied(member) for member in self._healthy_members()}
            problem = f"some members have not applied {self._written} slots: {applied_by_node}"
            self._report_no_progress(
                f"{problem}, {WINDOWS_TO_APPLY:.0f} election timeouts after the write"
            )
            return
        self._run.verdicts.reach("progress")
        self._check_answers()  # healthy nodes must reply to all earlier calls
        overload = self._driver.plan.overload
        if overload is not None:
            driver = self._driver
            assert driver.sharing is not None  # noqa: S101 - every plan with an overload has it
            members = self._healthy_members()
            OverloadPhase(driver.run, driver.calls, driver.sharing, overload, members).run()
        self._compare()  # nodes that have applied the same slots must have the same state
        for node_id in self._checker.accepted_stale:
            sentence = f"{node_id} restarted from a stale data directory, and was not rejected"
            self._run.verdicts.report("older-is-refused", sentence)

    def _draw_unhealthy(self) -> None:
        """Inject permanent faults that leave healthy quorums."""
        run = self._run
        rng = self._run.time.rng
        up = [n for n in self._driver.plan.node_ids if run.process(n) is not None]
        self.healthy = sound = [n for n in up if n not in run.rotten]
        if not self._driver.plan.faults or rng.random() < 0.5:
            return
        for node_id in rng.sample(sound, rng.randint(0, len(sound))):
            rest = [other for other in self.healthy if other != node_id]
            if self._are_quorums(rest):
                self.healthy = rest
                self.unhealthy[node_id] = rng.choice(tuple(Outage))
                run.inject_permanent(node_id, self.unhealthy[node_id])

    def _are_quorums(self, nodes: list[str]) -> bool:
        """Whether these nodes contain quorums of all current and future configurations."""
        logs = [node.log for n in nodes if (node := self._run.node(n)) is not None]
        slot = max((log.chosen_below for log in logs), default=0)
        deciding = self._driver.members.deciding_from(slot)
        return bool(logs) and all(has_quorums(config.quorums, nodes) for config in deciding)

    # Liveness goals.

    def _write(self) -> None:
        """Submit a write to each healthy leader, and retry until one is acknowledged."""
        run = self._run
        if self._written is not None:
            return
        run.time.put(round(run.time.now + self._window / 3, 6), self._write)
        run.time.changes += 1
        for node_id in self._driver.plan.node_ids:
            node = run.node(node_id)
            if node is not None and node_id not in self.unhealthy and node.heartbeats.leads:
                self._writes += 1
                ask = self._driver.calls.command_of(KeyValueAsk("put", "last", str(self._writes)))
                data = encode_request(ClientRequest(None, self._writes, 0, ask))
                self._driver.calls.ask(node_id, calls.Submit(self._writes, data), self._answered)

    def _answered(self, reply: LogReply) -> None:
        is_success = isinstance(reply, Answered) and reply.outcome.verdict in SUCCESSES
        if is_success and self._written is None:
            self._written = self._checker.ledger.applied_below
            self._run.time.changes += 1

    def _clients_get_replies(self) -> Callable[[], bool]:
        """Return a test of whether every client that knows a healthy member has had a reply.

        A membership change may still be in progress. If it removes all the nodes that a client
        knows, that client can continue only if one of them still runs, and knows the new members.
        """
        members = {*self._healthy_members()}
        clients = [(c, c.answers) for c in self._driver.clients if c.line.known & members]
        if clients and members.isdisjoint(self._driver.plan.cluster.members):
            self._run.verdicts.reach("clients-go-on")
        return lambda: all(
            client.answers > before or not any(map(self._leads_to_a_member, client.line.known))
            for client, before in clients
        )

    def _leads_to_a_member(self, node_id: str) -> bool:
        """Whether a node is healthy, and is a healthy member or knows one."""
        if node_id not in self.healthy or node_id in self._run.lost:
            return False
        known = {node_id}
        if (node := self._run.node(node_id)) is not None:
            known.update(member.node_id for member in node.log.configurations.members)
        return not known.isdisjoint(self._healthy_members())

    def _healthy_members(self) -> list[str]:
        """Return the healthy members of the configuration for the first unchosen slot."""
        witness = self._checker.witness
        configuration = witness.configurations.at(witness.chosen_below)
        return [m.node_id for m in configuration.members if m.node_id in self.healthy]

    def _applied(self, node_id: str) -> int:
        service = service_of(self._run.stage.servers[node_id])
        return -1 if service is None else service.replica.applied_below

    def _all_have_applied(self) -> bool:
        written = self._written or 0
        return all(self._applied(node_id) >= written for node_id in self._healthy_members())

    def _check_answers(self) -> None:
        run = self._run
        began = self._run.time.now
        if self._driver.plan.is_short:
            run.time.run_until(began + self._window / 3)
            if not self._unanswered(began):
                return
        run.time.run_until(began + WINDOWS_TO_DRAIN * self._window)
        # A node that has measured a slow link has lengthened its election timeout. And no node can
        # reply to a command before it has crossed a link and reached a disk.
        unanswered = self._unanswered(began)
        transfer_time = self._transfer_time(_bytes_of_commands(unanswered))
        for question in unanswered:
            if (node := run.node(question.node_id)) is not None:
                limit = began + transfer_time + WINDOWS_TO_DRAIN * node.heartbeats.timeout
                run.time.run_until(max(limit, run.time.now))
        for question in self._unanswered(began):
            sentence = f"{question.node_id} never replies to {question.call}"
            run.verdicts.report("calls-are-answered", sentence)

    def _open_bytes(self) -> int:
        """Return the most bytes that one node has voted for, and does not know to be chosen."""
        nodes = [self._run.node(node_id) for node_id in self._driver.plan.node_ids]
        sizes = [_bytes_of_open_votes(node.durable) for node in nodes if node is not None]
        return max(sizes, default=0)

    def _transfer_time(self, size: int) -> float:
        """Return the seconds that one link and one disk need for this many bytes."""
        hardware = self._driver.plan.hardware
        if hardware is None:
            return 0.0
        return size / hardware.link_rate + size / hardware.disk_rate

    def _unanswered(self, before: float) -> list[Question[calls.LogCall]]:
        """Return the calls that healthy nodes received before this time, and still hold."""
        return [
            question
            for question, (since, _, _) in self._checker.waiting.items()
            if question.node_id in self.healthy and since < before
        ]

    def _compare(self) -> None:
        """Compare the full states of all healthy nodes that have applied the same slots."""
        for node_id in self.healthy:
            service = service_of(self._run.stage.servers[node_id])
            if service is not None:
                ledger = self._checker.ledger
                with suppress(MisuseError):  # a snapshot is in progress, and is compared when done
                    digest = service.replica.state_digest()  # finishes a partly applied entry
                    ledger.whole_state(node_id, service.replica.applied_below, digest)

    def _report_no_progress(self, what: str) -> None:
        self._run.verdicts.report("progress", f"{what} (healthy: {', '.join(self.healthy)})")
