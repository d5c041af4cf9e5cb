"""Applies each old call to a database exactly once, although a restart replays the log.

Unlike a record, a call does not carry its result. So each commit includes a *receipt* for each of
its calls. A replay returns those instead of running the calls again, which rebuilds the sessions,
digests, timers and shared objects without touching the database.
"""

from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final
from zlib import crc32

from msgspec import Struct, msgpack

from paxos.codec._decision import UNREADABLE
from paxos.codec._decoders import msgpack_decoder
from paxos.state_machine._calls.sessions import Outcome, Verdict, rejection_of
from paxos.state_machine._database.storage import COMMAND_OVERHEAD, REMEDY, Progress, Storage
from paxos.state_machine._declarations.effects import CancelTimer, Effect, PutJob, SetTimer
from paxos.state_machine._errors import CommandError, MachineError
from paxos.state_machine._trust import Trust

COMMIT_BYTES: Final = 1 << 20
"""A commit is due once its commands and results have this size, or after 2,048 small ones."""

type _StoredEffect = tuple[str, str, bytes, int, bytes]
"""The kind, the attribute, the key or job, and a timer's delay and command."""


class Receipt(Struct, array_like=True, gc=False):
    """What a command did outside the storage."""

    checksum: int
    """The CRC-32 of the command, which reveals a storage that belongs to another log."""

    verdict: Verdict
    answer: bytes
    effects: list[_StoredEffect]


_encode = msgpack.Encoder().encode
_pages = msgpack_decoder(tuple[int, list[Receipt]])
"""A page has the number of earlier commands, and the receipts of the next ones."""


class CallReceipts:
    """The base class of `Receipts`, whose counters it advances."""

    def __init__(self, storage: Storage, effects: list[Effect]) -> None:
        self.storage = storage
        self.applied = 0
        """How many calls and steps the replica has applied. This is replicated state."""

        self.written_bytes: int = 0
        """An estimate of how much this process has written to the storage."""

        self.trust = Trust()
        """Without the right to commit, only a migration does, and only if no history changes."""

        self.is_within_call = False
        """Whether the storage may have changes without a receipt, so that it must not commit."""

        self._stored = 0
        """How many calls and steps the storage has, including its open transaction."""

        self._effects = effects
        self._unsaved: list[Receipt] = []
        self._unsaved_bytes = 0
        self._replayed = deque[Receipt]()
        self._failed: bytes | None = None
        """The command that has just been undone. The executor may still retry it."""

    def apply(self, command: bytes, run: Callable[[bytes], bytes]) -> bytes:
        """Run a command, or repeat its result and effects if the storage already contains it."""
        if self.applied < self._stored:
            return self._replay(command)
        self._failed = None
        self.is_within_call = True
        try:
            answer = run(command)
        except CommandError as error:
            self._add(command, *rejection_of(error), self._effects)
            raise
        except BaseException:
            self._failed = command
            raise
        self._add(command, Verdict.ANSWERED, answer, self._effects)
        return answer

    def record_failure(self, error: CommandError) -> None:
        """Record that the command that was undone has this result on all nodes."""
        if self._failed is not None:
            self._add(self._failed, *rejection_of(error), effects=[])
            self._failed = None

    def _add(self, command: bytes, verdict: Verdict, answer: bytes, effects: list[Effect]) -> None:
        self.applied += 1
        self._stored = self.applied
        if self.storage.is_durable:
            stored_effects = [_encode_effect(effect) for effect in effects]
            self._unsaved.append(Receipt(crc32(command), verdict, answer, stored_effects))
            size = len(command) + len(answer) + COMMAND_OVERHEAD
            self._unsaved_bytes += size
            self.written_bytes += size
        self.is_within_call = False

    def _replay(self, command: bytes) -> bytes:
        if not self._replayed:
            self._replayed.extend(self._read_page())
        receipt = self._replayed.popleft()
        if receipt.checksum != crc32(command):
            raise MachineError(f"the database and the log have different commands. {REMEDY}")
        self.applied += 1
        self._effects.extend(map(_decode_effect, receipt.effects))
        try:
            return Outcome(None, 0, receipt.verdict, receipt.answer).value()
        except CommandError as error:
            error.args = (receipt.answer.decode(),)  # a subclass may have exceeded the usual length
            raise

    def _read_page(self) -> list[Receipt]:
        """Return the receipts of the next commands."""
        with suppress(*UNREADABLE):
            earlier, receipts = _pages.decode(self.storage.receipts_after(self.applied))
            if earlier <= self.applied < earlier + len(receipts):
                return receipts[self.applied - earlier :]
        raise MachineError(
            f"the database is too far ahead of the log, or damaged: it has no result for command "
            f"{self.applied + 1}. {REMEDY}"
        )

    def _replay_all(self, apply: Callable[[bytes], object]) -> None:
        """Pass the receipts that are left through the machine's `apply`."""
        with suppress(MachineError):  # a receipt is missing
            while self.applied < self._stored:
                if not self._replayed:
                    self._replayed.extend(self._read_page())
                self._replayed[0].checksum = crc32(b"")  # which stands in for the lost command
                with suppress(CommandError):
                    apply(b"")

    @property
    def calls_ahead(self) -> int:
        """How many of the next calls the storage already contains."""
        return self._stored - self.applied

    @property
    def is_commit_due(self) -> bool:
        """Whether the open transaction is large enough."""
        return self._unsaved_bytes >= COMMIT_BYTES and self.trust.may.commit

    def _commit_receipts(self, progress: Progress) -> None:
        page = _encode((self._stored - len(self._unsaved), self._unsaved))
        self.storage.commit(progress, page)
        self._unsaved = []
        self._unsaved_bytes = 0


def checksum_of_effect(effect: Effect, earlier: int) -> int:
    """Extend a checksum by an effect, as its receipt stores it."""
    return crc32(_encode(_encode_effect(effect)), earlier)


def _encode_effect(effect: Effect) -> _StoredEffect:
    match effect:
        case SetTimer(attribute, key, delay_ms, payload):
            return "set", attribute, key, delay_ms, payload
        case CancelTimer(attribute, key):
            return "cancel", attribute, key, 0, b""
        case PutJob(attribute, job):
            return "put", attribute, job, 0, b""


def _decode_effect(stored: _StoredEffect) -> Effect:
    kind, attribute, data, delay_ms, payload = stored
    if kind == "set":
        return SetTimer(attribute, data, delay_ms, payload, call=None)
    if kind == "cancel":
        return CancelTimer(attribute, data)
    return PutJob(attribute, data)
