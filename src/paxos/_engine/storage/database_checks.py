"""The members' check of a migration, before the leader runs it. No I/O.

Every node must get the same result from a chosen migration. So each member first confirms that it
has the same scripts, and that its own SQLite accepts them.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from paxos._engine.events import Client, Outputs
from paxos._engine.storage.activations import Activations, activation_request
from paxos._wire.peers import (
    CheckScripts,
    DatabaseMessage,
    ScriptsChecked,
)
from paxos._wire.protocol import MAX_REASON_LENGTH
from paxos._wire.rpc import (
    Answered,
    AskToActivate,
    Declined,
    LogReply,
    Migrating,
    Overloaded,
    Submit,
)
from paxos.state_machine._calls.combined import own_machine
from paxos.state_machine._database.scripted import ScriptedStorage
from paxos.state_machine._disk.migrations import scripted_storage_of
from paxos.state_machine._disk.stored import disk_machine_in
from paxos.state_machine._once.recorded import recorded_of
from paxos.state_machine._replica.replica import Replica
from paxos.state_machine._types.versions import parts_of

MAX_CHECKS: Final = 16
"""How many activations may wait for the members."""

MAX_ATTEMPTS: Final = 4
"""How often a member is asked. The wait starts at an election timeout, and then doubles."""

_NOT_CONVERTED: Final = (
    "the class is not converted yet, so it cannot migrate: start all members with this code, and "
    "try again"
)


@dataclass
class _Check:
    client: Client
    call: AskToActivate
    question: CheckScripts
    awaited: list[str]
    ask_at: float
    ends_at: float
    attempts: int = 0


class _Adder(NamedTuple):
    """Stands in for a client that adds a class to a log, to make it wait for the tables too."""

    client: Client

    def reply(self, reply: LogReply) -> None:
        if self.client is not None:
            self.client.reply(Migrating(reply.number) if isinstance(reply, Answered) else reply)


class DatabaseChecks:
    """Both sides of the check."""

    def __init__(self, replica: Replica[Any], connected: Mapping[str, int], out: Outputs) -> None:
        """`connected` maps each connected peer to the highest version that it supports."""
        self.exists = scripted_storage_of(replica.machine) is not None
        """Whether the machine has a database. If not, there is nothing to do."""

        self.activations = Activations(replica, out)
        """Those that have passed the check, in a log of records."""

        self._replica = replica
        self._connected = connected
        self._out = out
        self._checks: list[_Check] = []

    @property
    def _storage(self) -> ScriptedStorage:
        storage = scripted_storage_of(self._replica.machine)
        assert storage is not None  # noqa: S101 - all machines of a replica have the same class
        return storage

    def begin(self, client: Client, call: AskToActivate, now: float) -> None:
        """Start an activation that all nodes support, and that migrates. Call `advance` next."""
        number = call.number
        _, own_version = parts_of(call.version)
        question = CheckScripts(call.request_id, self._checksums(own_version))
        if len(self._checks) >= MAX_CHECKS:
            self._out.replies.append((client, Overloaded(number)))
        elif objection := self._objection(question):
            self._decline(client, number, objection)
        else:
            peers = sorted(self._connected)
            self._checks.append(_Check(client, call, question, peers, now, now + call.time_limit))

    @property
    def _awaits_boundary(self) -> bool:
        machine = self._replica.machine
        return disk_machine_in(machine) is not None and recorded_of(machine) is None

    def receive(self, sender: str, message: DatabaseMessage) -> None:
        """Handle a peer's message."""
        if not self.exists:
            return
        match message:
            case CheckScripts():
                self._send(sender, ScriptsChecked(message, self._objection(message)))
            case ScriptsChecked():
                self._on_answer(sender, message)

    def advance(self, now: float, timeout: float) -> Iterator[tuple[Client, Submit]]:
        """Send what is due, and yield the requests to propose. Heartbeats cause enough calls."""
        for check in self._checks.copy():
            if not check.awaited and not self._awaits_boundary:
                yield from self._finish(check, now)
            elif now >= check.ask_at:
                check.ask_at = now + timeout * 2**check.attempts
                self._ask(check)

    def _ask(self, check: _Check) -> None:
        if check.attempts == MAX_ATTEMPTS:
            self._checks.remove(check)
            silent = ", ".join(check.awaited)
            reason = f"{silent} did not confirm the migrations: check `paxos status`, and try again"
            self._decline(check.client, check.call.number, reason if silent else _NOT_CONVERTED)
            return
        check.attempts += 1
        for node_id in check.awaited:
            self._send(node_id, check.question)

    def _on_answer(self, sender: str, answer: ScriptsChecked) -> None:
        for check in self._checks.copy():
            if check.question != answer.question or sender not in check.awaited:
                continue
            if answer.objection:
                self._checks.remove(check)
                self._decline(check.client, check.call.number, f"on {sender}, {answer.objection}")
            else:
                check.awaited.remove(sender)

    def _finish(self, check: _Check, now: float) -> Iterator[tuple[Client, Submit]]:
        machine = self._replica.machine
        self._checks.remove(check)
        call = check.call
        if disk_machine_in(machine) is None:
            request = activation_request(self._replica, call.version, call.number)
            yield _Adder(check.client), Submit(call.number, request)
        else:
            time_left = max(0.0, check.ends_at - now)
            self.activations.add(check.client, replace(call, time_limit=time_left), now)

    def _objection(self, question: CheckScripts) -> str:
        version = len(question.checksums)
        if version > own_machine(self._replica.machine).version:
            return f"migration {version} is missing: deploy the same code on all nodes"
        for index, checksum in enumerate(self._checksums(version)):
            if checksum != question.checksums[index]:
                return (
                    f"the script of migration {index + 1} differs from the leader's: deploy the "
                    "same code on all nodes"
                )
        return self._storage.why_unfit(version)

    def _checksums(self, version: int) -> tuple[bytes, ...]:
        scripts = map(self._storage.script, range(1, version + 1))
        encoded = (script.encode(errors="replace") for script in scripts)
        return tuple(blake2b(data, digest_size=16).digest() for data in encoded)

    def _send(self, node_id: str, message: DatabaseMessage) -> None:
        self._out.parts.append((node_id, message))

    def _decline(self, client: Client, number: int, reason: str) -> None:
        self._out.replies.append((client, Declined(number, reason[:MAX_REASON_LENGTH])))
