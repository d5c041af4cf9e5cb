"""Encodes states as integers.

Local states, actions, messages and facts are numbered when they first occur. A state of the whole
cluster is one Python integer:

    | every message ever sent, and every fact, a bit each | counters | node 0 | node 1 | ... |

A sent message stays in the state: it may arrive at any time, any number of times, or never. So
loss, duplication, reordering and delay need no separate steps.
"""

from collections.abc import Callable

from paxos.errors import MisuseError
from paxos.proof.scenario.commands import Deliver
from paxos.proof.scenario.invariants import Fact
from paxos.proof.verify.memory import Numbered, bits_of
from paxos.proof.verify.model import MAX_COUNT, Action, Local

LOCAL_BITS = 22
"""The width of a local state's number: enough for four million states per node."""

LOCAL_MASK = (1 << LOCAL_BITS) - 1

COUNTER_BITS = MAX_COUNT.bit_length()
"""The width of each of the three counters: ballots, crashes and timeouts."""


class StateEncoding:
    """Assigns numbers to local states, actions, messages and facts, and decodes states."""

    def __init__(self, node_ids: tuple[str, ...], remember: Callable[[int, Fact], None]) -> None:
        """Start with nothing numbered. `remember` is called with each new fact and its bit."""
        node_indexes = range(len(node_ids))
        self.node_ids = node_ids
        self.on_new_local: Callable[[int, int], None] = lambda node, number: None
        """Called with a node's index and the number of each new local state of that node."""

        self.on_new_bit: Callable[[int, Deliver | Fact], None] = lambda bit, of: None
        """Called with each new message or fact, and its bit. Both callbacks may number more."""

        self.shifts = [node * LOCAL_BITS for node in node_indexes]
        """For each node, the bit position of the number of its local state."""

        self.counters_at = len(node_ids) * LOCAL_BITS
        counters_width = 3 * COUNTER_BITS  # ballots, crashes and timeouts
        self.base = self.counters_at + counters_width
        """The position of the first bit that represents a message or a fact."""

        all_ones = (1 << counters_width) - 1
        counters_mask = all_ones << self.counters_at
        self.keymasks = [(LOCAL_MASK << shift) | counters_mask for shift in self.shifts]
        """For each node, a mask of the bits of a state on which its moves depend."""

        self.messages: list[list[tuple[int, int]]] = [[] for _ in node_indexes]
        """For each node, the messages sent to it, as pairs of bit and delivery action number."""

        self.actions = Numbered[Action]()
        self.bits = Numbered[Deliver | Fact]()
        self.locals = [Numbered[Local]() for _ in node_indexes]
        self._remember = remember

    def number_of(self, node: int, local: Local) -> int:
        """Return the number of a local state. A new state gets a new number."""
        unused = len(self.locals[node])
        number = self.locals[node].number(local)
        if number >> LOCAL_BITS:
            raise MisuseError("too many local states: lower the bounds")
        if number == unused:
            self.on_new_local(node, number)
        return number

    def bit_of(self, of: Deliver | Fact) -> int:
        """Return the bit of a message or fact, assigning one if necessary."""
        known = len(self.bits)
        bit = 1 << self.base + self.bits.number(of)
        if len(self.bits) == known:
            return bit
        if isinstance(of, Deliver):
            recipient = self.node_ids.index(of.envelope.recipient)
            self.messages[recipient].append((bit, self.actions.number(of)))
            self.keymasks[recipient] |= bit
        else:
            self._remember(bit, of)
        self.on_new_bit(bit, of)
        return bit

    # The contents of a state.

    def local(self, state: int, node: int) -> Local:
        """Return the local state of the node with this index."""
        return self.locals[node][state >> self.shifts[node] & LOCAL_MASK]

    def sent(self, state: int) -> list[Deliver]:
        """Return the deliveries of all messages ever sent."""
        held = (self.bits[number] for number in bits_of(state >> self.base))
        return [of for of in held if isinstance(of, Deliver)]

    def counters(self, state: int) -> list[int]:
        """Return the number of ballots, crashes and timeouts so far."""
        packed = state >> self.counters_at
        return [packed >> at * COUNTER_BITS & MAX_COUNT for at in range(3)]
