"""Checks a log whose commands run once, by its nodes' states and by what clients are told."""

from collections import Counter
from functools import cache
from hashlib import blake2b
from typing import Any

from msgspec import msgpack
from msgspec.structs import astuple

from paxos._wire import rpc
from paxos.log.entries import Commands
from paxos.objects._machine.machine import Objects
from paxos.proof.scenario import trace
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.cluster import Stage
from paxos.proof.sim.log._session_checker import NOT_APPLIED
from paxos.proof.sim.log._shop import KEPT, Sale, Shop, WiderSale, WiderShop, shelf_of
from paxos.proof.sim.log.commands import Applied, TookOn
from paxos.proof.sim.log.nodes import store_of
from paxos.state_machine._calls.sessions import (
    Outcome,
    RecordPart,
    StepID,
    Verdict,
    command_in,
    decode_requests,
)
from paxos.state_machine._declarations.calls import decode_call
from paxos.state_machine._errors import CommandError
from paxos.state_machine._evaluation.blueprint import Blueprint, blueprint_of
from paxos.state_machine._evaluation.evaluator import Evaluator
from paxos.state_machine._fenced_calls import is_for_objects, split_fences
from paxos.state_machine._once.recorded import CallAmongRecordsError, recorded_of
from paxos.state_machine._replica.replica import Replica, executor_of
from paxos.state_machine._tree.chunks import chunks_of

LOCK = "till"
"""The lock of all fenced calls."""

NEWEST = Shop.newest.call()

_STRAY_CALL = Shop.sell.call(0, "returns").payload


class ShopChecker:
    """Collects the sales that any node has applied, which must only ever grow."""

    def __init__(self, stage: Stage, verdicts: Verdicts) -> None:
        self.objects = Objects()
        """The objects of the node that has applied the most slots."""

        self._stage = stage
        self._verdicts = verdicts
        self._reader = Evaluator(_newest_blueprint())
        self._next_slot = 0
        self._digests = trace.Values[int, bytes]()
        self._parts: dict[tuple[StepID, int], RecordPart] = {}
        self._sales: list[Sale] = []
        self._by_number: dict[int, Sale] = {}
        self._whole_count = 0
        """How many sales there were after the latest whole slot."""

        self._armed: dict[int, int] = {}
        """For each key, the number of the call that has set its timer."""

        self._lost_below = 0
        """The lock is no longer held with any lower token."""

        self._fences: dict[int, int] = {}
        self._attempts = Counter[int]()
        """For each call, the attempts that were not refused."""

        self._failed: set[int] = set()
        self._numbers: dict[trace.Question[rpc.LogCall], int] = {}
        self._counts_at_query: dict[trace.Question[rpc.LogCall], int] = {}

    def _replica(self, node_id: str) -> Replica[Any]:
        return store_of(self._stage.servers[node_id]).replica

    # The nodes.

    def on_state_changed(self, changed: Applied | TookOn) -> None:
        replica = self._replica(changed.node_id)
        digest = _digest_of(replica)
        if self._digests.setdefault(replica.applied_below, digest) != digest:
            state = f"the bytes of {changed.node_id} below slot {replica.applied_below}"
            self._verdicts.report("same-state", f"{state} are not those of another node")
        recorded = recorded_of(replica.machine)
        if isinstance(changed, TookOn) and recorded is not None and recorded.parts:
            self._verdicts.reach("records-are-whole")

    def on_applied(self, applied: Applied) -> None:
        """Check the first node that applies each slot."""
        if not applied.slot == applied.expected == self._next_slot:
            return
        self._next_slot += 1
        if not isinstance(applied.entry, Commands):
            return
        for request in decode_requests(applied.entry.commands):
            if isinstance(request, RecordPart):
                self._check_part(request)
        machine = self._replica(applied.node_id).machine
        self.objects = machine.objects
        count = self._observe(applied.node_id)
        if count < self._whole_count:
            self._verdicts.report("results-stay-true", f"slot {applied.slot} removes a sale")
        self._whole_count = count
        if count == len(self._sales):  # otherwise, another node is amid a later entry
            self._check_effects()
        holders = self.objects.locks.get(LOCK)
        self._lost_below = holders[0].token if holders else self.objects.token + 1
        if recorded_of(machine) is not None:
            self._check_refuses_calls(machine)

    def _check_part(self, part: RecordPart) -> None:
        if self._parts.setdefault((part.first, part.index), part) != part:
            self._verdicts.report("records-are-whole", f"two records begin with {part.first}")

    def _check_refuses_calls(self, machine: Any) -> None:
        """Try a call as a dead leader may have left it, because few runs get one chosen."""
        try:
            machine.apply(_STRAY_CALL)
        except CallAmongRecordsError:
            return
        self._verdicts.report("results-stay-true", "a node would run a call among records")

    def _observe(self, node_id: str) -> int:
        """Check a node's sales, follow those that are new, and return how many it has."""
        machine = self._replica(node_id).machine
        recorded = recorded_of(machine)
        if recorded is None:
            books = _classic_books(machine.own)
        else:
            books = self._reader.read(recorded.tree.root, _books, recorded.context())
        sales, total, shelf = books
        for known, sale in zip(self._sales, sales, strict=False):
            if sale != known:
                self._verdicts.report("results-stay-true", f"{node_id} has {sale} for {known}")
                return len(sales)
        for sale in sales[len(self._sales) :]:
            self._follow(sale)
        stocked = [sale for sale in sales if sale.kind == "stock"]
        true_shelf = shelf_of(stocked[-1].token, stocked[-1].key) if stocked else ""
        if total != sum(sale.price for sale in sales) or shelf != true_shelf:
            sentence = f"the total or the shelf of {node_id} does not match its sales"
            self._verdicts.report("results-stay-true", sentence)
        return len(sales)

    def _follow(self, sale: Sale) -> None:
        """Check a run that has taken effect."""
        verdicts = self._verdicts
        number = sale.number
        if sale.previous != self._token_at(len(self._sales)):
            verdicts.report("results-stay-true", f"{sale} has run on a state that is not chosen")
        if self._sales and sale.price < self._sales[-1].price:
            verdicts.reach("results-stay-true")
        if sale.kind == "ring":
            self._check_ring(sale)
        elif number in self._by_number:
            verdicts.report("exactly-once", f"call {number} takes effect twice")
        elif number in self._failed or self._attempts[number] < 1:
            verdicts.report("results-stay-true", f"call {number} has failed, but takes effect")
        if self._fences.get(number, self._lost_below) < self._lost_below:
            verdicts.report("old-tokens-fail", f"call {number} takes effect without its lock")
        if sale.kind == "arm":
            self._armed[sale.key] = number
        elif sale.kind == "disarm":
            self._armed.pop(sale.key, None)
        self._sales.append(sale)
        self._by_number[number] = sale

    def _check_ring(self, sale: Sale) -> None:
        self._verdicts.reach("timers-fire-once")
        if self._armed.pop(sale.key, None) != -sale.number:
            sentence = f"the timer of call {-sale.number} takes effect, but is not pending"
            self._verdicts.report("timers-fire-once", sentence)
        self._armed.pop(sale.key + 1, None)

    def _check_effects(self) -> None:
        objects = self.objects
        queue = objects.objects.get("receipts")
        jobs = [] if queue is None else list(map(msgpack.decode, queue.entries.values()))
        if jobs != [sale.number for sale in self._sales]:
            sentence = f"the outbox, which ends with {jobs[-3:]}, does not match the sales"
            self._verdicts.report("jobs-match-commands", sentence)
        pending = {msgpack.decode(key) for _, _, key in objects.calls}
        failed = {msgpack.decode(key) for _, _, key in objects.failed_timers}
        if not pending <= self._armed.keys() <= pending | failed:
            sentence = f"the timers {sorted(pending)} are set, instead of {sorted(self._armed)}"
            self._verdicts.report("timers-fire-once", sentence)

    def _token_at(self, count: int) -> int:
        return self._sales[count - 1].token if count else 0

    # The clients.

    def on_heard(self, heard: trace.Heard[rpc.LogCall]) -> None:
        question = heard.question
        call = question.call
        if isinstance(call, rpc.Ask | rpc.Poll) and call.query == NEWEST.payload:
            is_stale = isinstance(call, rpc.Ask) and call.stale
            self._counts_at_query[question] = 0 if is_stale else len(self._sales)
        command = command_in(call.request) if isinstance(call, rpc.Submit) else None
        if command is None or is_for_objects(command):
            return
        fences, command = split_fences(command)
        try:
            _, arguments = decode_call(Shop, "command", command, 1)
        except CommandError:
            return
        number = self._numbers[question] = arguments["number"]
        self._attempts[number] += 1
        for _, token in fences:
            self._fences[number] = token

    def on_replied(self, replied: trace.Replied[rpc.LogCall, rpc.LogReply]) -> None:
        question = replied.question
        reply = replied.reply
        if question in self._counts_at_query:
            at_least = self._counts_at_query.pop(question)
            if isinstance(reply, rpc.Answered):
                self._check_query(question.node_id, reply.outcome, at_least)
        number = self._numbers.pop(question, None)
        if number is None or isinstance(reply, rpc.Unclear):
            return
        if isinstance(reply, rpc.Answered) and reply.outcome.verdict not in NOT_APPLIED:
            self._check_result(question.node_id, number, reply.outcome)
            return
        self._attempts[number] -= 1
        if number in self._by_number and not self._attempts[number]:
            sentence = f"call {number} has taken effect, but each attempt is refused"
            self._verdicts.report("refused-is-refused", sentence)

    def _check_result(self, node_id: str, number: int, outcome: Outcome) -> None:
        if number not in self._by_number:
            self._observe(node_id)  # it may be amid an entry
        sale = self._by_number.get(number)
        if outcome.verdict is Verdict.ANSWERED:
            is_true = sale is not None and sale.token == msgpack.decode(outcome.answer)
        elif outcome.verdict is Verdict.TOO_LARGE or KEPT.encode() in outcome.answer:
            is_true = sale is not None
        else:
            is_true = sale is None
            self._failed.add(number)
            self._verdicts.reach(
                "old-tokens-fail" if LOCK.encode() in outcome.answer else "jobs-match-commands"
            )
        if not is_true:
            sentence = f"{node_id} answers call {number} with {outcome}, but the log has {sale}"
            self._verdicts.report("results-stay-true", sentence)

    def _check_query(self, node_id: str, outcome: Outcome, at_least: int) -> None:
        count, token = NEWEST.decode(outcome.value())
        if count > len(self._sales):
            self._observe(node_id)
        self._verdicts.reach("queries-see-chosen")
        if count > len(self._sales) or token != self._token_at(count):
            sentence = f"a query of {node_id} sees sale {count}, which is not chosen"
            self._verdicts.report("queries-see-chosen", sentence)
        elif count < at_least:
            sentence = f"a query of {node_id} sees {count} sales, but began after {at_least}"
            self._verdicts.report("reads-are-fresh", sentence)


@cache
def _newest_blueprint() -> Blueprint:
    """This release reads all that the others store."""
    return blueprint_of(WiderShop())


def _books(shop: Shop) -> tuple[list[Sale], int, str]:
    return list(shop.sales), shop.total, shop.shelf


def _classic_books(shop: Shop) -> tuple[list[Sale], int, str]:
    return [WiderSale(*astuple(sale)) for sale in shop.sales], shop.total, shop.shelf


def _digest_of(replica: Replica[Any]) -> bytes:
    """Hash the class's state, its timers and the sessions. A snapshot would disturb the node."""
    machine = replica.machine
    digest = blake2b(msgpack.encode(list(machine.objects.calls.items())))
    chunks = [*executor_of(replica).sessions.parts()]
    recorded = recorded_of(machine)
    if recorded is None:
        chunks.append(msgpack.encode(_classic_books(machine.own)))
    else:
        chunks.append(msgpack.encode((recorded.last, recorded.parts, recorded.conversion)))
        chunks += chunks_of(recorded.tree.root)
    for chunk in chunks:
        digest.update(chunk)
    return digest.digest()
