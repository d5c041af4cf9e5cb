"""Memoized tables of the possible moves in a state.

The model runs the library's real step once for each local state and action, and the table caches
the result as integers (see `encoding`). After that, a step of the search is just `state + delta |
sent`. A node's *key* is the part of a state on which its moves depend.

Two reductions are built in. *Unnoticed* steps, which other nodes cannot observe, are deferred
(`paths`), and replies that do not change their sender are sent immediately (`with_replies`).
"""

from collections.abc import Iterator, Sequence
from functools import cache, partial, reduce
from typing import NamedTuple, TypeAlias

from paxos.errors import MisuseError
from paxos.proof.scenario.commands import Deliver, Restart, Timer
from paxos.proof.scenario.invariants import Sent
from paxos.proof.verify.encoding import COUNTER_BITS, LOCAL_MASK, StateEncoding
from paxos.proof.verify.memory import Computed
from paxos.proof.verify.model import (
    CHOICES,
    CRASHES,
    Action,
    Down,
    Effect,
    Local,
    NodeModel,
    is_saving,
)
from paxos.proof.verify.verdicts import DECIDES, Judgement, StepJudge, Violation, is_remembered


class StepResult(NamedTuple):
    """The result of one action on one local state, encoded as integers."""

    effect: Effect
    local: int
    """The number of the node's new local state."""

    sent: int
    """The bits of the messages and facts that the step adds to a state."""

    counted: int
    """What the step adds to a state's counters of ballots, crashes and timeouts."""

    judgement: Judgement | None
    is_unnoticed: bool
    """Whether the step is invisible to other nodes, so that it may be deferred."""


class Move(NamedTuple):
    """The effect of one action on a whole state."""

    delta: int
    sent: int
    judgement: Judgement | None
    """How to check the move, or None if it cannot violate an invariant."""

    is_duty: bool
    """Whether a fair run must eventually take the move, such as a delivery, persist or restart."""

    actions: tuple[Action, ...]
    """The action, preceded by the deferred actions of the same node."""

    is_reply: bool
    """Whether the move only sends hints (nacks or decisions), and changes nothing else."""

    @property
    def is_wrong(self) -> bool:
        """Whether the move violates an invariant in every state, even if it changes nothing."""
        return self.judgement is not None and self.judgement.wrong is not None

    @property
    def only_tells(self) -> bool:
        """Whether the move changes nothing, and exists only so that its reports are checked."""
        return not (self.delta or self.sent)

    @property
    def what(self) -> tuple[int, int, bool, Judgement | None]:
        """A key for deduplication. Valid moves that make the same changes have the same key."""
        judged = self.judgement if self.only_tells else None
        return self.delta, self.sent, self.is_wrong, judged


Question: TypeAlias = tuple[int, int, int, bool]
"""An encoded step: the numbers of a node, its local state and an action, and `at_once`."""


class BoundsLeft(NamedTuple):
    """Whether the bounds still allow another ballot, crash or timeout."""

    ballot: bool
    crash: bool
    timeout: bool


class Path(NamedTuple):
    """A local state that a node can reach by deferred steps, and the actions that lead there."""

    local: int
    actions: tuple[int, ...]


class OwnActions(NamedTuple):
    """The numbers of the actions that a node can take in a local state, other than deliveries."""

    duties: tuple[int, ...]
    """The actions that a fair run must eventually take: persists and restarts."""

    asks: tuple[int, ...]
    """The optional actions other than timers and crashes, such as proposals."""

    timers: tuple[int, ...]
    crashes: tuple[int, ...]


class Table:
    """A cache of the moves that each node can make in each state."""

    def __init__(
        self, model: NodeModel, only: str | None = None, after: Sequence[Action] = ()
    ) -> None:
        """Start with empty tables.

        `only` is the ID of the only invariant to check. The actions in `after` are applied before
        the search. They count toward the bounds, and are not checked.
        """
        nodes = range(len(model.bounds.node_ids))
        self.model = model
        self._after = after
        self.steps = 0
        """How many times the library's real code was run."""

        self.judge = StepJudge(only, model.rules)
        self.reached = self.judge.reached
        """The IDs of the coverage conditions and invariants that some step has exercised."""

        self.encoding = StateEncoding(model.bounds.node_ids, self.judge.remember)
        self.moves = [Computed(partial(self.build, node)) for node in nodes]
        """For each node, a cache of its moves for each key. `Computed` fills in missing keys."""

        self.own_actions = cache(self._own_actions)
        """A cache of `OwnActions`, keyed by node index and local state."""

        # The next two caches have two levels: call one with all arguments of its method except the
        # action number, and index the result with that number.
        self._unnoticed = cache(lambda *args: Computed(partial(self._unnoticed_by, *args)))
        """A cache of the local states that a node's deferred steps lead to, by action number."""

        self._moves_at_path_end = cache(lambda *args: Computed(partial(self._moves_by, *args)))
        """A cache of the moves at the end of a path, by the number of their last action."""

        self._reachable_locals = cache(self._find_reachable_locals)
        """A cache of the local states that a node can reach by deferred steps."""

        self.results: dict[Question, StepResult | None] = {}
        """A cache for `result`."""

        self._replies = [Computed(partial(self._sent_at_once, node)) for node in nodes]
        """For each node, a cache of the bits of the replies that it sends at once, by key."""

        self._may_reply = model.may_reply and not model.bounds.every_step
        """Whether replies that do not change their sender are sent immediately."""

    def start(self) -> int:
        """Return the initial state: all nodes have started, and the `after` actions are applied."""
        state = 0
        encoding = self.encoding
        for node, node_id in enumerate(encoding.node_ids):
            # The first start is modeled as a restart from an empty disk.
            effect = self.model.effect(Down(durable=None), Restart(node_id), at_once=True)
            if effect is None or effect.wrong:  # forbidden by a bound, or has violations
                why = "" if effect is None else f": {effect.wrong[0].sentence}"
                raise MisuseError(f"{node_id} does not start{why}")
            state += encoding.number_of(node, effect.local) << encoding.shifts[node]
        for action in self.model.opening:
            state, _ = self.apply(state, action)
        for delivery in encoding.sent(state):
            state &= ~encoding.bit_of(delivery)
        for action in self._after:
            state, _ = self.apply(state, action)
        return state

    def apply(self, state: int, action: Action, *, at_once: bool = True) -> tuple[int, StepResult]:
        """Return the state after one action, without any check or reduction, and its result."""
        encoding = self.encoding
        node = encoding.node_ids.index(self.model.node_of(action))
        local = self._local(node, state)
        result = self.result((node, local, encoding.actions.number(action), at_once))
        if result is None:
            raise MisuseError(f"the bounds do not allow {action}")
        state += (result.local - local) << encoding.shifts[node]
        state += result.counted  # the counters of ballots, crashes and timeouts
        state |= result.sent  # the bits of the new messages and facts
        return state, result

    def successors(self, state: int) -> Iterator[tuple[int, Move]]:
        """Yield each successor and its move. Self-loops appear only if they need checking."""
        for node, keymask in enumerate(self.encoding.keymasks):
            for move in self.moves[node][state & keymask]:
                successor = state + move.delta | move.sent
                if successor != state or move.is_wrong or move.only_tells:
                    yield self.with_replies(successor), move

    def build(self, node: int, key: int) -> tuple[Move, ...]:
        """Compute the moves of a node for this part of a state."""
        local = self._local(node, key)
        left = self.bounds_left(key)
        moves = dict[object, Move]()
        arriving = self.arriving(node, key)
        for path in self.paths(node, local, key):
            for move in self._moves_at(node, local, path, left, arriving):
                known = moves.setdefault(move.what, move)
                if move.is_duty and not known.is_duty:
                    moves[move.what] = move
        found = [move for move in moves.values() if not move.is_reply]
        left_out = self._redundant(node, key, found) if self.model.steps_wait else ()
        return tuple(move for move in found if not left_out or move.what not in left_out)

    def bounds_left(self, key: int) -> BoundsLeft:
        """Return the events that are still allowed after those counted in this key."""
        limit = self.model.bounds
        ballots, crashes, timeouts = self.encoding.counters(key)
        return BoundsLeft(
            ballots < limit.ballots, crashes < limit.crashes, timeouts < limit.timeouts
        )

    def _redundant(self, node: int, key: int, moves: list[Move]) -> set[object]:
        """Find the moves whose result is also reachable by another move plus deferred steps.

        `key` is the part of the state on which this node's moves depend. Return the identities
        (`Move.what`) of the moves to omit.

        If both moves send the same messages and check the same facts, everything that is possible
        after the omitted move is possible after the other.
        """
        # Group the moves that differ only in the local state that they lead to.
        groups: dict[object, list[tuple[int, Move]]] = {}
        for move in moves:
            exists_to_be_checked = move.only_tells or move.is_wrong
            if not exists_to_be_checked:
                new_local = self._local(node, key + move.delta)
                delta_without_local = move.delta - (new_local << self.encoding.shifts[node])
                visible_effect = (move.sent, delta_without_local, move.judgement)
                groups.setdefault(visible_effect, []).append((new_local, move))
        redundant = set[object]()
        keymasks = self.encoding.keymasks
        for group in groups.values():
            if len(group) == 1:
                continue
            for _, move in group:
                if move.what in redundant:  # otherwise, two moves could eliminate each other
                    continue
                successor = (key + move.delta) | move.sent
                reachable = self._reachable_locals(node, successor & keymasks[node])
                for new_local, other in group:
                    if other is not move and new_local in reachable:
                        redundant.add(other.what)
        return redundant

    def _find_reachable_locals(self, node: int, key: int) -> frozenset[int]:
        return frozenset(path.local for path in self.paths(node, self._local(node, key), key))

    def _local(self, node: int, key: int) -> int:
        return key >> self.encoding.shifts[node] & LOCAL_MASK

    # Deferring unnoticed steps.

    def paths(self, node: int, local: int, key: int) -> list[Path]:
        """Return the local states that a node can reach by deferred steps, the current one first.

        An unnoticed step sends nothing, and commutes with the steps of other nodes. So it can be
        deferred until just before the node's next visible step. If that never comes, or a crash
        comes first, the unnoticed step does not matter.
        """
        paths = {local: Path(local, ())}
        bounds_left = self.bounds_left(key)
        # With `every_step`, nothing is deferred, so the empty path is the only one.
        todo = [] if self.model.bounds.every_step else [local]
        deliveries = self.arriving(node, key)
        for before in todo:  # breadth first: the list grows during the loop
            own_actions = self.own_actions(node, before)
            locals_after = self._unnoticed(node, before, bounds_left)
            # Timers and crashes count toward the bounds, so they are never deferred. That leaves
            # required actions (`duties`), other optional ones (`asks`), and deliveries.
            for action_number in (*sorted(own_actions.duties + own_actions.asks), *deliveries):
                for after in locals_after[action_number]:
                    if after not in paths:
                        paths[after] = Path(after, (*paths[before].actions, action_number))
                        todo.append(after)
        return list(paths.values())

    def _unnoticed_by(self, node: int, local: int, left: BoundsLeft, number: int) -> list[int]:
        """Return the local states that an action leads to, if other nodes cannot observe it."""
        found = list[int]()
        for result in self._results(node, local, left, number):
            if result.is_unnoticed and result.local != local:
                self.reached.update(result.effect.reached)
                found.append(result.local)
        return found

    def arriving(self, node: int, key: int) -> list[int]:
        """Return the action numbers of the deliveries of all messages sent to a node."""
        if not key >> self.encoding.base:
            return []
        return [number for bit, number in self.encoding.messages[node] if key & bit]

    # Moves at the end of a path.

    def _moves_at(
        self, node: int, local: int, path: Path, left: BoundsLeft, arriving: list[int]
    ) -> list[Move]:
        """Return the moves at the end of a path, deliveries first."""
        own = self.own_actions(node, path.local)
        moves = self._moves_at_path_end(node, local, path, left)
        numbers = [*arriving, *own.duties, *own.asks]
        if left.timeout:
            numbers += own.timers
        if left.crash and (path.local == local or self.model.steps_wait):
            numbers += own.crashes
        return [move for number in numbers for move in moves[number]]

    def _moves_by(
        self, node: int, local: int, path: Path, bounds_left: BoundsLeft, action_number: int
    ) -> list[Move]:
        """Return the moves in which a node takes the deferred steps of `path`, and then an action.

        `local` is the node's local state before the path. There is at most one move for each speed
        of the disk.
        """
        encoding = self.encoding
        moves = list[Move]()
        for result in self._results(node, path.local, bounds_left, action_number):
            is_deferred = result.is_unnoticed and not self.model.bounds.every_step
            starts_ballot = result.effect.ballots > 0
            may_start_ballot = bounds_left.ballot
            if starts_ballot and not may_start_ballot:
                continue
            self.reached.update(result.effect.reached)
            if is_deferred and result.judgement is None:
                continue  # it has nothing to check, and `paths` already covers it
            actions = tuple(encoding.actions[index] for index in (*path.actions, action_number))
            if is_deferred:
                # The step stays deferred, but its facts need checking: add a move with no effect.
                move = Move(
                    delta=0,
                    sent=0,
                    judgement=result.judgement,
                    is_duty=False,
                    actions=actions,
                    is_reply=False,
                )
            else:
                local_delta = (result.local - local) << encoding.shifts[node]
                counter_delta = result.counted  # counts ballots, crashes and timeouts
                delta = local_delta + counter_delta
                # A fair run must take the move, unless one of its actions is optional.
                is_duty = not any(isinstance(action, CHOICES) for action in actions)
                # `with_replies` takes no deferred steps, even if they lead back to `local`.
                only_sends = not delta and not path.actions
                is_reply = self._may_reply and only_sends and self._is_harmless(result)
                move = Move(delta, result.sent, result.judgement, is_duty, actions, is_reply)
            # Keep a move that checks a deferred step, always violates an invariant, or changes the
            # state. `only_tells` means that it changes nothing.
            if is_deferred or move.is_wrong or not move.only_tells:
                moves.append(move)
            if move.is_reply and move.judgement is not None and self.model.checks_replies:
                # `with_replies` checks nothing, so add a move with no effect here, too.
                moves.append(move._replace(sent=0, is_duty=False, is_reply=False))
        return moves

    def _results(self, node: int, local: int, left: BoundsLeft, number: int) -> list[StepResult]:
        """Return the result of an action for each speed of the disk that needs exploring."""
        speeds = self.model.speeds(self.encoding.node_ids[node], can_crash=left.crash)
        return [found for speed in speeds if (found := self.result((node, local, number, speed)))]

    def _own_actions(self, node: int, local: int) -> OwnActions:
        encoding = self.encoding
        events = self.model.events(encoding.node_ids[node], encoding.locals[node][local])
        duties, choices, crashes = (tuple(map(encoding.actions.number, kind)) for kind in events)
        timers = tuple(number for number in choices if isinstance(encoding.actions[number], Timer))
        asks = tuple(number for number in choices if number not in timers)
        return OwnActions(duties, asks, timers, crashes)

    # Replies that do not change their sender are sent immediately.

    def with_replies(self, state: int) -> int:
        """Return the state after every node has sent the replies that do not change it.

        Sending such a reply early loses no behavior: the network may still delay or drop it, and
        all other steps remain possible.
        """
        if not self._may_reply:
            return state
        while True:
            before = state
            for sent, mask in zip(self._replies, self.encoding.keymasks):  # noqa: B905 - the hot path
                state |= sent[state & mask]
            if state == before:
                return state

    def _sent_at_once(self, node: int, key: int) -> int:
        return reduce(int.__or__, (move.sent for move in self.replies_of(node, key)), 0)

    def replies_of(self, node: int, key: int) -> list[Move]:
        """Return the replies that a node can send without changing its state."""
        local = self._local(node, key)
        arriving = self.arriving(node, key)
        moves = self._moves_at(node, local, Path(local, ()), self.bounds_left(key), arriving)
        return [move for move in moves if move.is_reply]

    def _is_harmless(self, result: StepResult) -> bool:
        """Whether the step violates nothing by itself, and no later check needs its messages."""
        judgement = result.judgement
        if result.sent & self.judge.remembered or (judgement and judgement.wrong):
            return False
        if judgement:
            for fact in judgement.facts:
                self.judge.broken_by([], fact)  # called only to record coverage
        return True

    # The library's real step, run once per input.

    def result(self, question: Question) -> StepResult | None:
        """Return the result of an action on a node in a local state; None if a bound forbids it."""
        known = self.results
        node, local, number, at_once = question
        if question not in known and at_once:
            later = self.result((node, local, number, False))
            if later is None or not is_saving(later.effect.local):
                known[question] = later  # the step saves nothing, so `at_once` does not matter
        if question not in known:
            self.steps += 1
            before = self.encoding.locals[node][local]
            action = self.encoding.actions[number]
            effect = self.model.effect(before, action, at_once=at_once)
            known[question] = effect and self._encoded(node, before, action, effect)
        return known[question]

    def _encoded(self, node: int, before: Local, action: Action, effect: Effect) -> StepResult:
        """Encode an effect as the numbers and bits by which it changes a state."""
        encoding = self.encoding
        model = self.model
        local_number = encoding.number_of(node, effect.local)
        facts = effect.facts
        sent_with_disk: list[Sent] = []
        for envelope, disk in effect.sent:  # each message is a fact, too
            facts += (Sent(envelope.sender.node_id, envelope.message),)
            sent_with_disk.append(Sent(envelope.sender.node_id, envelope.message, disk))
        # A state stores only the facts on which later checks may depend. The others have no bit.
        fact_bits = [encoding.bit_of(fact) if is_remembered(fact) else 0 for fact in facts]
        new_bits = 0
        for bit in fact_bits:
            new_bits |= bit
        for envelope, _ in effect.sent:
            new_bits |= encoding.bit_of(Deliver(envelope))
        violations = effect.wrong
        judgement = self.judge.judgement(violations, sent_with_disk, facts, fact_bits)
        # A state has three counters. From the lowest bits, they are: ballots, crashes, timeouts.
        counter_delta = effect.ballots
        if isinstance(action, CRASHES):
            counter_delta += 1 << COUNTER_BITS
        if isinstance(action, Timer):
            counter_delta += 1 << (2 * COUNTER_BITS)
        changes_only_node = not (new_bits or counter_delta)
        is_unnoticed = changes_only_node and model.is_unnoticed(before, effect, judgement)
        counter_delta <<= encoding.counters_at
        return StepResult(effect, local_number, new_bits, counter_delta, judgement, is_unnoticed)

    # Quiescent states: no delivery, persist or restart changes them in a way that others notice.

    def quiet_ends(self, state: int) -> list[Path]:
        """Return the deferred steps that each node takes to handle all its remaining messages."""
        starts = [Path(state >> shift & LOCAL_MASK, ()) for shift in self.encoding.shifts]
        return [self._end_of(at, path, self.arriving(at, state)) for at, path in enumerate(starts)]

    def _end_of(self, node: int, path: Path, arriving: list[int]) -> Path:
        visited = {path.local}  # duplicate messages can return a node to an earlier state
        while True:
            for number in (*self.own_actions(node, path.local).duties, *arriving):
                result = self.result((node, path.local, number, True))
                if result is not None and result.is_unnoticed and result.local not in visited:
                    visited.add(result.local)
                    path = Path(result.local, (*path.actions, number))
                    break
            else:
                return path

    def undecided(self, state: int) -> Violation | None:
        """Return a violation if something should have been decided in this quiescent state."""
        if self.judge.only not in (None, DECIDES):
            return None
        ends = enumerate(self.quiet_ends(state))
        why = self.model.undecided([self.encoding.locals[node][end.local] for node, end in ends])
        return None if why is None else Violation(DECIDES, f"the cluster is quiet, {why}")
