"""A call is refused before it needs much more memory than its own code does."""

import tracemalloc
import weakref
from dataclasses import dataclass

import pytest

from paxos.errors import MisuseError
from paxos.state_machine import Outbox, Timers, TypedStateMachine, command, query
from state_machine.evaluation.tree_kit import Leader

# ruff: noqa: S102 - each test passes the body of its command as text

BLOB = bytes(200_000)
COPIES = 2000
"""Together, they would take 400 MB."""

built = []


@dataclass(frozen=True)
class Message:
    parts: tuple[bytes, ...]


@dataclass
class Note:
    text: str = ""


@dataclass
class Folder:
    note: Note


class Ballast:
    pass


class Shop(TypedStateMachine):
    latest: dict[int, bytes]
    messages: list[Message]
    text: str = ""
    remark: str | None = None
    note: Note = Note()
    folder: Folder | None = None
    inbox: Folder = Folder(Note())
    mail: Outbox[list[bytes]]
    reports: Outbox[list[dict[int, bytes]]]
    timers: Timers

    @command
    def run(self, body: str) -> None:
        exec(body, globals() | {"self": self})

    @command(atomic=True)
    def send_too_much(self) -> None:
        while True:
            self.mail.put([BLOB])

    @command
    def store(self, blob: bytes) -> None:
        self.latest[0] = blob

    @command
    def send(self, message: Message) -> None:
        self.messages.append(message)

    @query
    def everything(self) -> list[Message]:
        return [Message((BLOB,))] * COPIES

    @query
    def copies(self) -> list[dict[int, bytes]]:
        return [self.latest] * 100

    @command
    def whole(self) -> dict[int, bytes]:
        self.latest.update(dict.fromkeys(range(COPIES), BLOB))
        return self.latest

    @command
    def send_copies(self) -> None:
        self.reports.put([self.latest] * 100)

    @command
    def run_out_of_memory(self, wraps: bool) -> None:
        ballast = Ballast()
        built.append(weakref.ref(ballast))
        try:
            raise MemoryError
        except MemoryError as error:
            if wraps:
                raise ValueError from error
            raise


@pytest.fixture
def leader():
    leader = Leader(Shop)
    leader.call(Shop.run.call("self.latest = dict.fromkeys(range(COPIES), b'')"))
    leader.call(Shop.run.call("self.messages = [Message(())] * COPIES"))
    return leader


@pytest.fixture
def peak():
    tracemalloc.start()
    yield lambda: tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()


OVERSIZED = [
    "for user in self.latest: self.latest[user] = BLOB",
    "self.latest = dict.fromkeys(range(COPIES), BLOB)",
    "self.messages.extend([Message((BLOB,))] * COPIES)",
    "self.messages.append(Message((BLOB,) * COPIES))",
    "self.text = 'x' * 70_000_000",
    "self.remark = 'x' * 70_000_000",
    "self.note.text = 'x' * 70_000_000",
    "self.folder = Folder(Note('x' * 70_000_000))",
    "self.inbox.note.text = 'x' * 70_000_000",
    "for _ in range(COPIES): self.mail.put([BLOB])",
    "self.mail.put([BLOB] * COPIES)",
    "for n in range(COPIES): self.timers.set(n, 1, Shop.store.call(BLOB))",
    "self.timers.set(0, 1, Shop.send.call(Message((BLOB,) * COPIES)))",
]


@pytest.mark.parametrize("body", OVERSIZED)
def test_an_oversized_command_is_refused_before_all_of_it_is_encoded(leader, peak, body):
    with pytest.raises(MisuseError, match="the limit"):
        leader.call(Shop.run.call(body))
    assert peak() < 100_000_000


def test_an_oversized_result_is_refused_before_it_is_encoded(leader, peak):
    with pytest.raises(MisuseError, match="the limit"):
        leader.ask(Shop.everything.call())
    assert peak() < 100_000_000


@pytest.mark.parametrize("call", [Shop.whole.call(), Shop.copies.call(), Shop.send_copies.call()])
def test_the_views_in_a_result_or_job_count(leader, call):
    leader.call(Shop.run.call("self.latest = dict.fromkeys(range(3), BLOB)"))
    with pytest.raises(MisuseError, match="far larger"):
        (leader.ask if call.kind == "query" else leader.call)(call)


def test_a_command_fails_even_if_it_catches_the_refusal_of_a_job(leader):
    body = "try:\n for _ in range(COPIES): self.mail.put([BLOB])\nexcept MisuseError: pass"
    with pytest.raises(MisuseError, match="the limit is 32 MiB"):
        leader.call(Shop.run.call(body))


def test_the_jobs_of_an_undone_inner_command_do_not_count(leader):
    body = "try: self.send_too_much()\nexcept MisuseError: self.mail.put([])"
    leader.call(Shop.run.call(body))
    assert len(leader.last.effects) == 1


@pytest.mark.long
def test_a_value_over_the_limit_can_be_replaced_by_a_similar_one(leader):
    for first in range(0, 450, 150):
        body = f"self.latest.update(dict.fromkeys(range({first}, {first} + 150), BLOB))"
        leader.call(Shop.run.call(body))
    leader.call(Shop.run.call("self.latest = {**self.latest, 0: b''}"))
    assert len(leader.last.changes) < 100


@pytest.mark.long
def test_a_test_can_assign_more_than_one_command_could():
    shop = Shop()
    shop.latest = dict.fromkeys(range(400), BLOB)
    shop.store(b"")
    assert len(shop.latest) == 400


@pytest.mark.parametrize("wraps", [False, True])
def test_a_memory_error_does_not_keep_the_variables_of_its_command(leader, wraps):
    with pytest.raises(ValueError if wraps else MemoryError):
        leader.call(Shop.run_out_of_memory.call(wraps))
    assert built.pop()() is None
