"""What the members of a class with a database compare: its migrations, and its adapters. No I/O.

A migration that fails is undone, and the cluster goes on. That is safe only if it fails on every
node. So before the leader proposes one, each member confirms that it has the same scripts, and that
its own SQLite accepts them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from paxos._engine.events import Client, Note, Outputs
from paxos._engine.leadership.preface import newest_objects
from paxos._engine.storage.migration_trials import MigrationTrials
from paxos._history.rules import objects_version_of
from paxos._wire.peers import (
    CheckScripts,
    Conversions,
    DatabaseMessage,
    ScriptsChecked,
)
from paxos._wire.protocol import MAX_REASON_LENGTH
from paxos._wire.rpc import (
    Answered,
    AskToActivate,
    Declined,
    LogReply,
    MigrationFailed,
    Overloaded,
    Submit,
)
from paxos.errors import MisuseError
from paxos.log.log import Log
from paxos.state_machine._calls.composite import own_machine
from paxos.state_machine._calls.sessions import ActivateVersion, Verdict, encode_request
from paxos.state_machine._disk.migrations import (
    REFUSED,
    request_for,
    scripted_storage_of,
    why_failed,
)
from paxos.state_machine._disk.scripted import ScriptedStorage
from paxos.state_machine._disk.stored import disk_machine_in
from paxos.state_machine._replica.replica import Replica
from paxos.state_machine._typed.versions import knows, parts_of, version_of

MAX_CHECKS: Final = 16
"""How many activations may wait for the members."""

MAX_ATTEMPTS: Final = 4
"""How often a member is asked. The wait starts at an election timeout, and then doubles."""

REPORT_INTERVAL: Final = 1.0
"""Seconds between two looks at this process's adapters."""

_SUCCESSES: Final = (Verdict.ACTIVATED, Verdict.ANSWERED)


@dataclass
class _Check:
    client: Client
    call: AskToActivate
    question: CheckScripts
    awaited: list[str]
    ask_at: float
    attempts: int = 0


class _Requester(NamedTuple):
    """Stands in for a client, to tell it the cause that the replicated outcome omits."""

    client: Client
    replica: Replica[Any]
    request_id: int = 0

    def reply(self, reply: LogReply) -> None:
        if isinstance(reply, Answered) and reply.outcome.verdict not in _SUCCESSES:
            reason = why_failed(self.replica.machine, self.request_id) or REFUSED
            reply = MigrationFailed(reply.number, reason[:MAX_REASON_LENGTH])
        if self.client is not None:
            self.client.reply(reply)


class DatabaseChecks:
    """Both sides of these comparisons."""

    def __init__(
        self,
        replica: Replica[Any],
        connected: Mapping[str, int],
        out: Outputs,
        entry_bytes: int,
        trials: MigrationTrials,
    ) -> None:
        """`connected` maps each connected peer to the highest version that it supports."""
        self.exists = scripted_storage_of(replica.machine) is not None
        """Whether the machine has a database. If not, there is nothing to do."""

        self._replica = replica
        self._connected = connected
        self._out = out
        self._entry_bytes = entry_bytes
        self._trials = trials
        self._checks: list[_Check] = []
        self._report_at = 0.0
        self._reported: dict[str, dict[str, str]] = {}
        self._uncompared: dict[str, dict[str, str]] = {}
        """The conversions that each peer was told, and those of its own that await a comparison."""

    @property
    def _storage(self) -> ScriptedStorage:
        storage = scripted_storage_of(self._replica.machine)
        assert storage is not None  # noqa: S101 - all machines of a replica have the same class
        return storage

    def begin(self, client: Client, call: AskToActivate, now: float) -> None:
        """Start an activation that all nodes support, and that migrates. Call `advance` next."""
        if not self._all_have_objects():
            self._trials.begin(client, call)
            return
        number = call.number
        _, own_version = parts_of(call.version)
        question = CheckScripts(call.request_id, self._checksums(own_version))
        if len(self._checks) >= MAX_CHECKS:
            self._out.replies.append((client, Overloaded(number)))
        elif objection := self._objection(question):
            self._decline(client, number, objection)
        else:
            peers = sorted(self._connected)
            self._checks.append(_Check(client, call, question, peers, now))

    def _all_have_objects(self) -> bool:
        """Whether no node runs the bare class, whose log cannot carry scripts."""
        versions = (self._replica.machine.version, *self._connected.values())
        return all(knows(version, version_of(1, 1)) for version in versions)

    def _has_newest_rules(self) -> bool:
        """Whether the log follows the newest version of the objects, which has rules for SQL."""
        newest, _ = parts_of(self._replica.machine.version)
        return objects_version_of(self._replica.machine, self._replica.origin) >= newest

    def receive(self, sender: str, message: DatabaseMessage) -> None:
        """Handle a peer's message."""
        if not self.exists:
            return
        match message:
            case CheckScripts():
                self._send(sender, ScriptsChecked(message, self._objection(message)))
            case ScriptsChecked():
                self._on_answer(sender, message)
            case Conversions():
                self._uncompared[sender] = dict(message.by_type)

    def forget(self, node_id: str) -> None:
        """Handle a peer that has connected or disconnected, and so may run other code now."""
        self._reported.pop(node_id, None)
        self._uncompared.pop(node_id, None)

    def advance(
        self, log: Log[bytes], now: float, timeout: float
    ) -> Iterator[tuple[Client, Submit]]:
        """Send what is due, and yield the requests to propose. Heartbeats cause enough calls."""
        for check in self._checks.copy():
            if not check.awaited and self._has_newest_rules():
                yield from self._finish(check)
            elif now >= check.ask_at:
                check.ask_at = now + timeout * 2**check.attempts
                yield from self._ask(check)
        yield from self._trials.advance(log, timeout)
        if self.exists and now >= self._report_at:
            self._report_at = now + REPORT_INTERVAL
            self._compare_conversions()

    def _ask(self, check: _Check) -> Iterator[tuple[Client, Submit]]:
        if check.attempts == MAX_ATTEMPTS:
            self._checks.remove(check)
            silent = ", ".join(check.awaited) or "a quorum"
            reason = f"{silent} did not confirm the migrations: check `paxos status`, and try again"
            self._decline(check.client, check.call.number, reason)
            return
        check.attempts += 1
        for node_id in check.awaited:
            self._send(node_id, check.question)
        if not self._has_newest_rules() and self._all_have_objects():
            request = encode_request(ActivateVersion(newest_objects(self._replica), 0))
            yield _Requester(None, self._replica), Submit(0, request)

    def _on_answer(self, sender: str, answer: ScriptsChecked) -> None:
        for check in self._checks.copy():
            if check.question != answer.question or sender not in check.awaited:
                continue
            if answer.objection:
                self._checks.remove(check)
                self._decline(check.client, check.call.number, f"on {sender}, {answer.objection}")
            else:
                check.awaited.remove(sender)

    def _finish(self, check: _Check) -> Iterator[tuple[Client, Submit]]:
        machine = self._replica.machine
        self._checks.remove(check)
        number = check.call.number
        request_id = check.call.request_id
        # A slow migration makes its client resend the request, which must not block all again.
        if request_id and (failure := why_failed(machine, request_id)):
            reply = MigrationFailed(number, failure[:MAX_REASON_LENGTH])
            self._out.replies.append((check.client, reply))
            return
        versions = range(own_machine(machine).active_version + 1, len(check.question.checksums) + 1)
        request = encode_request(request_for(self._storage, versions, request_id))
        is_active = disk_machine_in(machine) is not None
        if is_active and versions and len(request) <= self._entry_bytes:
            yield _Requester(check.client, self._replica, request_id), Submit(number, request)
        else:  # each node runs its own scripts, as in a new cluster
            self._trials.begin(check.client, check.call)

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

    def _compare_conversions(self) -> None:
        own = self._storage.conversions()
        for node_id in self._connected:
            if self._reported.get(node_id) != own:
                self._reported[node_id] = own
                self._send(node_id, Conversions(own))
        for node_id, theirs in self._uncompared.items():
            for name in sorted(own.keys() & theirs.keys()):
                conversion = theirs.pop(name)
                if conversion != own[name]:
                    text = (
                        f"has a different sqlite3 adapter for {name} than {node_id}, so their "
                        f"rows may diverge: it {own[name]}, but {node_id} {conversion}. Register "
                        "the same adapters on all nodes, or convert the value in the command"
                    )
                    self._out.notes.append(Note(text, MisuseError(text)))

    def _send(self, node_id: str, message: DatabaseMessage) -> None:
        self._out.parts.append((node_id, message))

    def _decline(self, client: Client, number: int, reason: str) -> None:
        self._out.replies.append((client, Declined(number, reason[:MAX_REASON_LENGTH])))
