"""A machine that reports the steps of a read, which messages and replies alone do not reveal."""

from collections.abc import Callable
from functools import lru_cache
from typing import Any, cast

from paxos.log.events import Read, ReadReady
from paxos.log.log import Log
from paxos.log.log_node import LogMachine, LogNode
from paxos.log.messages import ReadFrom
from paxos.log.reads import Reader
from paxos.proof.rules.breakage import Breakage
from paxos.proof.rules.mutants import log_node_without
from paxos.proof.scenario.trace import TraceEvent


class ReadBegan(TraceEvent):
    """A node asks which slots a read must reflect."""

    reader: Reader


class ReadConfirmed(TraceEvent):
    """A leader decides that a read must reflect the slots below `slot`, and no others."""

    leader: Log[bytes]
    reader: Reader
    slot: int


class WatchedMachine(LogMachine[bytes]):
    """Reports `ReadBegan` and `ReadConfirmed` to `emit`."""

    emit: Callable[[TraceEvent], object]

    def _step(self, input: Any) -> None:
        self._report_read(input)
        earlier_messages = len(self._send)
        earlier_events = len(self._events)
        super()._step(input)

        log: Log[bytes] = self.node.log
        for envelope in self._send[earlier_messages:]:
            message = cast("object", envelope.message)
            if isinstance(message, ReadFrom):
                for number in message.numbers:
                    self.emit(ReadConfirmed(log, Reader(envelope.recipient, number), message.slot))
        if isinstance(getattr(input, "message", None), ReadFrom):
            return  # a follower only passes on what its leader has decided
        for event in cast("tuple[object, ...]", self._events[earlier_events:]):
            if isinstance(event, ReadReady):
                self.emit(ReadConfirmed(log, Reader(log.node_id, event.number), event.slot))

    def _report_read(self, input: object) -> None:
        if isinstance(input, Read):
            self.emit(ReadBegan(Reader(self.node.node_id, input.number)))


def watched_machine(
    breakage: Breakage, node: LogNode[bytes], now: float, emit: Callable[[TraceEvent], object]
) -> WatchedMachine:
    """Start the machine of a node, with any mutants substituted."""
    machine = _machine_class(breakage)(log_node_without(breakage, node), now)
    machine.emit = emit
    return machine


@lru_cache
def _machine_class(breakage: Breakage) -> type[WatchedMachine]:
    mutant = breakage.part(LogMachine[bytes])
    if mutant not in breakage.classes:
        return WatchedMachine
    return type("Watched", (WatchedMachine, mutant), {})
