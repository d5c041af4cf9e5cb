"""Old module paths, for programs written against earlier releases."""

from __future__ import annotations

import sys
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from types import CodeType, ModuleType
from typing import TYPE_CHECKING, cast

if TYPE_CHECKING:
    from importlib.abc import InspectLoader
else:  # it would load tempfile, shutil and more, in each process
    InspectLoader = object

MOVED: dict[str, str] = {
    "paxos._compat": "paxos._legacy.names",
    "paxos._moved": "paxos._legacy.core",  # a pickled `LeaderID` names this path
    "paxos.cli.answer": "paxos.cli.output",
    "paxos.cli.status_access": "paxos.cli._status.access",
    "paxos.cli.status_command": "paxos.cli._status.command",
    "paxos.cli.status_load": "paxos.cli._status.load",
    "paxos.cli.status_trust": "paxos.cli._status.trust",
    "paxos.cli.status_watch": "paxos.cli._status.watch",
    "paxos.codec.archive": "paxos.store.archive",
    "paxos.codec.jobs": "paxos.store.disk_tasks",
    "paxos.codec.log_anchor": "paxos.store.anchor",
    "paxos.codec.log_recovery": "paxos.store.recovery",
    "paxos.codec.log_store": "paxos.store",
    "paxos.demo": "paxos.cli.demo",
    "paxos.demo.key_values": "paxos.cli.key_values",
    "paxos.disk": "paxos.durable.disk",
    "paxos.disk_macos": "paxos.durable.disk",
    "paxos.durable.disk_macos": "paxos.durable.disk",
    "paxos.durable.forks": "paxos._forks",
    "paxos.durable.guard": "paxos.durable.disk",
    "paxos.engine.address_book": "paxos.engine._client.address_book",
    "paxos.engine.client": "paxos.engine._client.caller",
    "paxos.engine.dialer": "paxos.engine._client.dialer",
    "paxos.engine.disk_tasks": "paxos.engine.disk_procedures",
    "paxos.engine.front_end": "paxos.engine.log_service",
    "paxos.engine.last_reports": "paxos.engine._peers.last_reports",
    "paxos.engine.liveness": "paxos.engine._client.liveness",
    "paxos.engine.operation_table": "paxos.engine._client.caller",
    "paxos.engine.operations": "paxos.engine._client.operations",
    "paxos.engine.peer_handshake": "paxos.engine._peers.gate",
    "paxos.engine.poll_holds": "paxos.engine.poll_timeouts",
    "paxos.engine.succession": "paxos.engine._peers.succession",
    "paxos.events": "paxos.messages",
    "paxos.histories": "paxos.proof.histories",
    "paxos.lab.below": "paxos.lab._html.panels",
    "paxos.lab.beside": "paxos.lab._html.diagram",
    "paxos.lab.board": "paxos.lab._html.board",
    "paxos.lab.captions": "paxos.lab._text.captions",
    "paxos.lab.chances": "paxos.lab._model.ballot_status",
    "paxos.lab.colours": "paxos.lab._html.board",
    "paxos.lab.diagram": "paxos.lab._html.diagram",
    "paxos.lab.dialogs": "paxos.lab._html.dialogs",
    "paxos.lab.finding": "paxos.lab._model.search",
    "paxos.lab.guide": "paxos.lab._html.header",
    "paxos.lab.hints": "paxos.lab._text.hints",
    "paxos.lab.lessons": "paxos.lab._text.lessons",
    "paxos.lab.log_board": "paxos.lab._html.board",
    "paxos.lab.log_captions": "paxos.lab._text.log_captions",
    "paxos.lab.log_words": "paxos.lab._text.log_words",
    "paxos.lab.markup": "paxos.lab._html.markup",
    "paxos.lab.needs": "paxos.lab._model.ballot_status",
    "paxos.lab.page": "paxos.lab._html.page",
    "paxos.lab.quiz": "paxos.lab._model.quiz",
    "paxos.lab.reasons": "paxos.lab._model.quiz",
    "paxos.lab.recording": "paxos.lab._model.recording",
    "paxos.lab.source": "paxos.lab._html.dialogs",
    "paxos.lab.stories": "paxos.lab._text.stories",
    "paxos.lab.tally": "paxos.lab._model.tally",
    "paxos.lab.view": "paxos.lab._model.view",
    "paxos.lab.words": "paxos.lab._text.glossary",
    "paxos.log.configurations": "paxos.log.entries",
    "paxos.log.inputs": "paxos.log.events",
    "paxos.log.leases": "paxos.log.reads",
    "paxos.log.limits": "paxos.log.entries",
    "paxos.log.promises": "paxos.log.slots",
    "paxos.log.removal": "paxos.log.log",
    "paxos.log.state": "paxos.log.slots",
    "paxos.log.step": "paxos.log.slots",
    "paxos.log_anchor": "paxos.store.anchor",
    "paxos.log_codec": "paxos.codec.log",
    "paxos.log_recovery": "paxos.store.recovery",
    "paxos.log_store": "paxos.store",
    "paxos.objects.attempts": "paxos.objects._transactions.driver",
    "paxos.objects.calling": "paxos.objects.client",
    "paxos.objects.coder": "paxos.objects._values.serializers",
    "paxos.objects.decoding": "paxos.objects._values.decoding",
    "paxos.objects.delivery": "paxos.objects._queues.delivery",
    "paxos.objects.draft": "paxos.objects._transactions.buffer",
    "paxos.objects.ephemeral_keys": "paxos.objects._leases.ephemeral_keys",
    "paxos.objects.equality": "paxos.objects._values.equality",
    "paxos.objects.held": "paxos.objects.lock_handle",
    "paxos.objects.holder": "paxos.objects._leases.lease_client",
    "paxos.objects.holds": "paxos.objects._leases.holds",
    "paxos.objects.joining": "paxos.objects.cluster",
    "paxos.objects.lease_client": "paxos.objects._leases.lease_client",
    "paxos.objects.lease_driver": "paxos.objects._leases.lease_driver",
    "paxos.objects.lease_requests": "paxos.objects._leases.lease_requests",
    "paxos.objects.locks": "paxos.objects._leases.locks",
    "paxos.objects.models": "paxos.objects._values.models",
    "paxos.objects.news": "paxos.objects.watch",
    "paxos.objects.orders": "paxos.objects._leases.pending_call",
    "paxos.objects.places": "paxos.objects._values.places",
    "paxos.objects.popping": "paxos.objects._queues.popping",
    "paxos.objects.queue_hints": "paxos.objects._queues.queue_hints",
    "paxos.objects.repeatable": "paxos.objects.contexts",
    "paxos.objects.round_trip": "paxos.objects._values.round_trip",
    "paxos.objects.serializers": "paxos.objects._values.serializers",
    "paxos.objects.shared": "paxos.objects.base",
    "paxos.objects.terminating": "paxos.objects.signals",
    "paxos.objects.unknown_fields": "paxos.objects._values.unknown_fields",
    "paxos.objects.value_tree": "paxos.objects._values.value_tree",
    "paxos.proof.rules.founding": "paxos.proof.rules.bootstrap",
    "paxos.proof.scenario.diagram.style": "paxos.proof.scenario.diagram.svg",
    "paxos.proof.scenario.happenings": "paxos.proof.scenario.trace",
    "paxos.proof.scenario.opening": "paxos.proof.scenario.header",
    "paxos.proof.scenario.witness": "paxos.proof.scenario.log_checker",
    "paxos.proof.scenario.words": "paxos.proof.scenario.syntax",
    "paxos.proof.sim.application": "paxos.proof.sim.decision.application",
    "paxos.proof.sim.decision.judge": "paxos.proof.sim.decision.checker",
    "paxos.proof.sim.finding": "paxos.proof.sim.failure_report",
    "paxos.proof.sim.judge": "paxos.proof.sim.checked_cluster",
    "paxos.proof.sim.log.judge": "paxos.proof.sim.log.checker",
    "paxos.proof.sim.log.life": "paxos.proof.sim.log.workload",
    "paxos.proof.sim.log.line": "paxos.proof.sim.log.calls",
    "paxos.proof.sim.log.sentences": "paxos.proof.sim.log.narrator",
    "paxos.proof.sim.log.workloads": "paxos.proof.sim.log.clients",
    "paxos.proof.sim.stage": "paxos.proof.sim.cluster",
    "paxos.proof.sim.subject": "paxos.proof.sim.outcome",
    "paxos.proof.sim.swarm": "paxos.proof.sim.plan",
    "paxos.proof.sim.watchers": "paxos.proof.sim.checkers",
    "paxos.proof.verify.founding": "paxos.proof.verify.bootstrap",
    "paxos.proof.verify.log_explore": "paxos.proof.verify.explore",
    "paxos.proposal_id": "paxos.messages",
    "paxos.replica": "paxos.state_machine.replica",
    "paxos.runtime._process_memory": "paxos.runtime._capacity.process_memory",
    "paxos.runtime.backup": "paxos.runtime._backup.create",
    "paxos.runtime.backup_file": "paxos.runtime._backup.format",
    "paxos.runtime.beginning": "paxos.runtime._bootstrap.from_backup",
    "paxos.runtime.client": "paxos.runtime.decision.client",
    "paxos.runtime.connecting": "paxos.runtime._net.dial",
    "paxos.runtime.connections": "paxos.runtime._net.inbound",
    "paxos.runtime.disk_thread": "paxos.runtime._driver.disk_thread",
    "paxos.runtime.early_warnings": "paxos.runtime._driver.alarms",
    "paxos.runtime.founder_protocol": "paxos.runtime._bootstrap.protocol",
    "paxos.runtime.founding": "paxos.runtime._bootstrap.first_start",
    "paxos.runtime.health": "paxos.runtime._http.health",
    "paxos.runtime.kind": "paxos.runtime._net.hooks",
    "paxos.runtime.links": "paxos.runtime._net.outbound",
    "paxos.runtime.listening": "paxos.runtime._net.listen",
    "paxos.runtime.log_connections": "paxos.runtime._net.connection",
    "paxos.runtime.log_inspection": "paxos.runtime._data_dir.inspect",
    "paxos.runtime.log_protocol": "paxos.runtime._net.log_protocol",
    "paxos.runtime.metrics": "paxos.runtime._http.metrics",
    "paxos.runtime.peers": "paxos.runtime._net.outbound",
    "paxos.runtime.recovering": "paxos.runtime._data_dir.recover",
    "paxos.runtime.relaying": "paxos.runtime._net.dial",
    "paxos.runtime.restoring": "paxos.runtime._bootstrap.restore",
    "paxos.runtime.server": "paxos.runtime.decision.server",
    "paxos.runtime.standstill": "paxos.runtime._driver.watchdog",
    "paxos.runtime.store": "paxos.runtime._data_dir.create",
    "paxos.runtime.world": "paxos.runtime._driver.loop",
    "paxos.scenario": "paxos.proof.scenario",
    "paxos.scenario.breakage": "paxos.proof.rules.breakage",
    "paxos.scenario.log_mutants": "paxos.proof.rules.mutants",
    "paxos.scenario.macros": "paxos.proof.scenario.commands",
    "paxos.scenario.mutants": "paxos.proof.rules.mutants",
    "paxos.scenario.mutants_of_roles": "paxos.proof.rules.roles",
    "paxos.scenario.rule": "paxos.proof.rules.rule",
    "paxos.scenario.rules": "paxos.proof.rules.table",
    "paxos.scenario.rules_page": "paxos.proof.rules.page",
    "paxos.schemas": "paxos.state_machine._typed.schemas",
    "paxos.segment_files": "paxos.durable.segment_files",
    "paxos.segments": "paxos.durable.segments",
    "paxos.sessions": "paxos.state_machine.sessions",
    "paxos.sim": "paxos.proof.sim",
    "paxos.sim.log.leaders": "paxos.proof.sim.checkers",
    "paxos.sim.log.ledger": "paxos.proof.sim.log.checker",
    "paxos.snapshot_files": "paxos.durable.snapshot_files",
    "paxos.snapshots": "paxos.state_machine.snapshots",
    "paxos.state_file": "paxos.durable.state_file",
    "paxos.state_machine._handles": "paxos.state_machine._timers",
    "paxos.state_machine.answering": "paxos.engine.requests",
    "paxos.state_machine.calls": "paxos.engine.rpc",
    "paxos.state_machine.catching_up": "paxos.engine.catch_up",
    "paxos.state_machine.changes": "paxos.state_machine._typed.undo",
    "paxos.state_machine.client": "paxos.engine._client.caller",
    "paxos.state_machine.decision": "paxos.engine.decision_service",
    "paxos.state_machine.fetching": "paxos.engine.catch_up",
    "paxos.state_machine.founding": "paxos.engine.bootstrap",
    "paxos.state_machine.handing_over": "paxos.engine.leader_transfer",
    "paxos.state_machine.lost_state": "paxos.state_machine._typed.lint",
    "paxos.state_machine.measures": "paxos.engine.stats",
    "paxos.state_machine.member_changes": "paxos.engine.membership",
    "paxos.state_machine.outbox": "paxos.engine.events",
    "paxos.state_machine.parts": "paxos.state_machine._typed.chunking",
    "paxos.state_machine.peer_disks": "paxos.engine.rollback_detection",
    "paxos.state_machine.readiness": "paxos.engine.readiness",
    "paxos.state_machine.recovery": "paxos.engine.catch_up",
    "paxos.state_machine.schemas": "paxos.state_machine._typed.schemas",
    "paxos.state_machine.service": "paxos.engine.log_service",
    "paxos.state_machine.taking": "paxos.engine.catch_up",
    "paxos.state_machine.versions": "paxos.state_machine._typed.schemas",
    "paxos.state_machine.watching": "paxos.engine.long_poll",
    "paxos.storage_errors": "paxos.durable.errors",
    "paxos.store.jobs": "paxos.store.disk_tasks",
    "paxos.testing.event_loop": "paxos.testing.transport_bench",
    "paxos.verify": "paxos.proof.verify",
    "paxos.write_ahead_log": "paxos.durable.write_ahead_log",
}
"""Old path to new path. A path inside a package that moved needs no separate entry."""


def keep_old_paths() -> None:
    """Make Python look up old module paths in `MOVED`."""
    sys.meta_path.insert(0, _OldPaths())


class _OldPaths(InspectLoader):
    """Finds modules by their old paths. The old and new paths yield the same module object."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        """Find the longest old path that equals `name` or is a parent package of it."""
        if not name.startswith("paxos."):  # every import of the host program comes here first
            return None
        old = name
        while old and old not in MOVED:
            old = old.rpartition(".")[0]
        if not old:
            return None
        return ModuleSpec(name, self, origin=MOVED[old] + name.removeprefix(old))

    def create_module(self, spec: ModuleSpec) -> ModuleType:
        """Import the module by its new path, and register its submodules by their old paths, too.

        Without the second step, a later import of `paxos.verify.explore` by its old path would
        replace the function `explore` of `paxos.proof.verify` by the module of that name.
        """
        new = str(spec.origin)
        module = import_module(new)
        for name, submodule in tuple(sys.modules.items()):
            if name.startswith(f"{new}."):
                old_name = spec.name + name.removeprefix(new)
                sys.modules.setdefault(old_name, submodule)
        spec.loader_state = module.__spec__
        return module

    def exec_module(self, module: ModuleType) -> None:
        """Restore the module's own spec. It has run already, under its new path."""
        spec = module.__spec__
        if spec is not None and spec.loader is self:
            module.__spec__ = spec.loader_state

    def get_code(self, fullname: str) -> CodeType | None:
        """Return the code at the new path, for `python -m` with an old one."""
        old = self.find_spec(fullname)
        if old is None:
            return None
        new = find_spec(str(old.origin))
        if new is None:
            return None
        loader = cast("InspectLoader", new.loader)
        return loader.get_code(new.name)

    def get_source(self, fullname: str) -> None:
        """Return None: tracebacks read the file at the new path."""
        return
