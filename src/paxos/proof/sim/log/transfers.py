"""Client processes move money between accounts, and audit them, with real transaction drafts."""

from collections.abc import Generator
from typing import Any

from msgspec import msgpack

from paxos.objects._leases.lease_client import LeaseClient
from paxos.objects._leases.pending_call import PendingCall
from paxos.objects._machine.machine import Objects
from paxos.objects._transactions.buffer import TransactionBuffer
from paxos.objects._waiting.reader import MissedError, ObjectReader
from paxos.proof.sim.log.activity import Activity, entries_of
from paxos.proof.sim.log.applied import AppliedCall
from paxos.proof.sim.log.programs import Program
from paxos.state_machine._classes.application import Call

BANK = "accounts", "dict[int, int]"
ACCOUNTS = [msgpack.encode(number) for number in range(3)]
"""The account keys. A missing account has a balance of 0, and all balances add up to 0."""


class Transfers(Activity):
    """Checks the sum of the accounts after each slot, in each audit, and in each `get_many`."""

    claim = "transfers-keep-their-sum"

    def set_up(self) -> None:
        self._busy = set[LeaseClient]()
        """The processes that are in a transaction."""

    def act(self, program: Program) -> None:
        """Start a transaction, unless the process is in one. A conflict or a failure ends it."""
        holder = program.holder  # the lease client, which identifies the process
        choice = self.rng.random()
        steps = self._read_at_once() if choice < 0.1 else self._transact(is_audit=choice < 0.35)

        def resume(answer: object = None, _now: float = 0.0) -> None:
            """Pass the last call's answer to the transaction, and send its next call."""
            try:
                call = steps.send(answer)
            except StopIteration:
                self._busy.discard(holder)
            else:
                pending = PendingCall(
                    call, answered=resume, failed=lambda _now: self._busy.discard(holder)
                )
                self.time.put_in(self.rng.uniform(0.0, 0.1), program.send, pending)

        if holder not in self._busy:
            self._busy.add(holder)
            resume()

    def _read_at_once(self) -> Generator[Call[Any], Any]:
        """Yield the calls of a `get_many` that has room for only one account in each request."""
        steps = ObjectReader(*BANK).get_many(ACCOUNTS, lambda keys: keys[:1])
        answer = None
        while True:
            try:
                step = steps.send(answer)
            except StopIteration as end:
                balances = [msgpack.decode(each) for each in end.value if each is not None]
                if sum(balances):
                    self.verdicts.report(self.claim, f"a `get_many` reads the balances {balances}")
                return
            except MissedError:  # as after any failed call, the caller has no result
                return
            answer = (yield step) if isinstance(step, Call) else None

    def _transact(self, *, is_audit: bool) -> Generator[Call[Any], Any]:
        """Yield the calls of one transaction, and receive their results.

        `BANK` is the name and type of the shared dict, and `self.claim` is the invariant's ID.
        """
        transaction = TransactionBuffer()
        balances = dict[bytes, int]()
        # An audit reads all three accounts, and a transfer moves one unit between two of them.
        for account in self.rng.sample(ACCOUNTS, 3 if is_audit else 2):
            get_call = Objects.get.call(*BANK, account)
            # Fetch the value from the cluster, and then read it through the transaction.
            stored = yield get_call
            transaction.load(*BANK, account, stored)
            encoded = transaction.run(get_call)
            balances[account] = msgpack.decode(encoded) if encoded else 0
        if is_audit:
            last_call = transaction.validation()
        else:
            payer, payee = balances  # its two keys
            for account, amount in ((payer, -1), (payee, 1)):
                new_balance = msgpack.encode(balances[account] + amount)
                transaction.run(Objects.put.call(*BANK, account, new_balance))
            last_call = transaction.commit(has_bulk_writes=payer < payee)  # both kinds
        is_valid = yield last_call
        if not is_valid:
            self.verdicts.reach(self.claim)  # a conflict was detected
        elif is_audit and sum(balances.values()) != 0:  # transfers keep the total at 0
            self.verdicts.report(self.claim, f"an audit reads the balances {[*balances.values()]}")

    def applied(self, calls: list[AppliedCall], objects: Objects) -> None:
        """Check that the balances add up to 0."""
        balances = [*map(msgpack.decode, entries_of(objects, BANK[0]).values())]
        if sum(balances):
            self.verdicts.report(self.claim, f"the balances {balances} do not add up to 0")
