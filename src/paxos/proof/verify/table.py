"""Memoized tables of the possible moves in a state.

The model runs the library's real step once for each local state and action, and the table caches
the result as integers (see `encoding`). After that, a step of the search is just `state + delta |
sent`.

Two reductions are built in. Steps that other nodes cannot notice are deferred (`paths`), and
replies that do not change their sender are sent immediately (`with_replies`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple, TypeAlias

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
    """The result of an action on a node in one local state, in integers."""

    effect: Effect
    local: int
    sent: int
    counted: int
    judgement: Judgement | None
    is_unnoticed: bool
    """Whether it may be deferred until the node's next noticeable step."""


class Move(NamedTuple):
    """The effect of one action on a whole state."""

    delta: int
    sent: int
    judgement: Judgement | None
    """How to check the move, or None if it cannot violate an invariant."""

    is_duty: bool
    """Whether a fair run eventually takes it: deliveries, persists and restarts."""

    actions: tuple[Action, ...]
    """The action, preceded by the deferred actions of the same node."""

    is_reply: bool
    """Whether it only sends hints, and changes nothing else."""

    @property
    def is_wrong(self) -> bool:
        """Whether it is a violation in every state, even if it changes nothing."""
        return self.judgement is not None and self.judgement.wrong is not None

    @property
    def only_tells(self) -> bool:
        """Whether it changes nothing, and exists only to be checked."""
        return not (self.delta or self.sent)

    @property
    def what(self) -> tuple[int, int, bool, Judgement | None]:
        """A key for deduplication: of two valid moves with the same changes, one is enough."""
        judged = self.judgement if self.only_tells else None
        return self.delta, self.sent, self.is_wrong, judged


Moves: TypeAlias = tuple[Move, ...]


class BoundsLeft(NamedTuple):
    """The events that the bounds still allow."""

    ballot: bool
    crash: bool
    timeout: bool


class Path(NamedTuple):
    """A local state that a node can reach unnoticed, and the actions that lead there."""

    local: int
    actions: tuple[int, ...]


class OwnActions(NamedTuple):
    """The possible events of a node in one local state besides messages, by number."""

    duties: tuple[int, ...]
    asks: tuple[int, ...]
    timers: tuple[int, ...]
    crashes: tuple[int, ...]


class Table:
    """The moves of each node in each state."""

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
        self.encoding = StateEncoding(model.bounds.node_ids, self.judge.remember)
        self.moves = [Computed(partial(self.build, node)) for node in nodes]
        """For each node, its moves by the part of the state on which they depend."""

        self.own_actions = Computed(self._own_actions)
        """The possible events of a node (by its index) in a local state, besides messages."""

        self._unnoticed = Computed(self._unnoticed_from)
        """The unnoticed steps of a node from a local state, by the number of their action."""

        self._ends = Computed(self._moves_from)
        """The moves of a node at the end of a path, by the number of their last action."""

        self._ends_from = Computed(self._ends_after)
        """The local states that a node can reach unnoticed, by its part of a state."""

        self.results: list[dict[tuple[int, int, bool], StepResult | None]] = [{} for _ in nodes]
        """For each node, the result of each local state, action and speed."""

        self._replies = [Computed(partial(self._sent_at_once, node)) for node in nodes]
        self._may_reply = model.may_reply and not model.bounds.every_step

    def start(self) -> int:
        """Return the initial state."""
        state, encoding = 0, self.encoding
        for node, node_id in enumerate(encoding.node_ids):
            effect = self.model.effect(Down(None), Restart(node_id), at_once=True)
            if effect is None or effect.wrong:
                why = "" if effect is None else f": {effect.wrong[0].sentence}"
                raise MisuseError(f"{node_id} does not start{why}")
            local = encoding.number_of(node, effect.local)
            state += local << encoding.shifts[node]
        for action in self._after:
            node = encoding.node_ids.index(self.model.node_of(action))
            local = self._local(node, state)
            result = self.result(node, local, encoding.number_of_action(action), at_once=True)
            if result is None:
                raise MisuseError(f"the bounds do not allow {action}")
            state += (result.local - local << encoding.shifts[node]) + result.counted
            state |= result.sent
        return state

    def successors(self, state: int) -> Iterator[tuple[int, Move]]:
        """Yield each successor and its move. Self-loops appear only if they need checking."""
        for node, keymask in enumerate(self.encoding.keymasks):
            key = state & keymask
            for move in self.moves[node][key]:
                successor = state + move.delta | move.sent
                if successor != state or move.is_wrong or move.only_tells:
                    yield self.with_replies(successor), move

    def build(self, node: int, key: int) -> Moves:
        """Compute the moves of a node for this part of a state."""
        local, left = self._local(node, key), self.bounds_left(key)
        moves: dict[Any, Move] = {}
        arriving = self.arriving(node, key)
        for path in self.paths(node, local, key):
            for move in self._moves_at(node, local, path, left, arriving):
                known = moves.get(move.what)
                if known is None or (move.is_duty and not known.is_duty):
                    moves[move.what] = move
        found = tuple(move for move in moves.values() if not move.is_reply)
        return self._least(node, key, found) if self.model.steps_wait else found

    def bounds_left(self, key: int) -> BoundsLeft:
        """Return the events that are still allowed after those counted in this key."""
        bounds = self.model.bounds
        ballots, crashes, timeouts = self.encoding.counters(key)
        return BoundsLeft(
            ballots < bounds.ballots, crashes < bounds.crashes, timeouts < bounds.timeouts
        )

    def _local(self, node: int, key: int) -> int:
        return key >> self.encoding.shifts[node] & LOCAL_MASK

    def _least(self, node: int, key: int, moves: Moves) -> Moves:
        """Leave out moves whose result the node can also reach unnoticed after another move.

        If both moves send the same messages and check the same facts, everything that is possible
        after the omitted move is possible after the other.
        """
        alike: dict[tuple[object, ...], list[Move]] = {}
        for move in moves:
            if not (move.only_tells or move.is_wrong):
                after = self._local(node, key + move.delta)
                counted = move.delta - (after << self.encoding.shifts[node])
                alike.setdefault((move.sent, counted, move.judgement), []).append(move)
        left_out = set[object]()
        for some in alike.values():
            for move in some if len(some) > 1 else ():
                if move.what not in left_out:
                    after = key + move.delta | move.sent
                    ends = self._ends_from[node, after & self.encoding.keymasks[node]]
                    left_out |= {
                        other.what
                        for other in some
                        if other is not move and self._local(node, key + other.delta) in ends
                    }
        return tuple(move for move in moves if move.what not in left_out)

    def _ends_after(self, of: tuple[int, int]) -> frozenset[int]:
        node, key = of
        return frozenset(path.local for path in self.paths(node, self._local(node, key), key))

    # Deferring unnoticed steps.

    def paths(self, node: int, local: int, key: int) -> list[Path]:
        """Return the local states that a node can reach unnoticed, starting with the current one.

        An unnoticed step sends nothing, and commutes with the steps of other nodes. So it can be
        deferred until just before the node's next noticeable step. If that never comes, or a crash
        comes first, the unnoticed step does not matter.
        """
        paths, left = {local: Path(local, ())}, self.bounds_left(key)
        todo, arriving = [] if self.model.bounds.every_step else [local], self.arriving(node, key)
        for before in todo:
            own, steps = self.own_actions[node, before], self._unnoticed[node, before, left]
            for number in (*sorted(own.duties + own.asks), *arriving):
                for after in steps[number]:
                    if after not in paths:
                        paths[after] = Path(after, (*paths[before].actions, number))
                        todo.append(after)
        return list(paths.values())

    def _unnoticed_from(self, of: tuple[int, int, BoundsLeft]) -> Computed[int, list[int]]:
        return Computed(partial(self._unnoticed_by, *of))

    def _unnoticed_by(self, node: int, local: int, left: BoundsLeft, number: int) -> list[int]:
        """Return the local states after an action, if it is unnoticed."""
        found = list[int]()
        for at_once in self._speeds(node, left):
            result = self.result(node, local, number, at_once=at_once)
            if result is not None and result.is_unnoticed and result.local != local:
                self.reached.update(result.effect.reached)
                found.append(result.local)
        return found

    def arriving(self, node: int, key: int) -> list[int]:
        """Return the deliveries of all messages to a node, by number."""
        if not key >> self.encoding.base:
            return []
        return [number for bit, number in self.encoding.messages[node] if key & bit]

    # Moves at the end of a path.

    def _moves_at(
        self, node: int, local: int, path: Path, left: BoundsLeft, arriving: list[int]
    ) -> list[Move]:
        """Return the moves at the end of a path, deliveries first."""
        own, moves = self.own_actions[node, path.local], self._ends[node, local, path, left]
        numbers = [*arriving, *own.duties, *own.asks]
        if left.timeout:
            numbers += own.timers
        if left.crash and (path.local == local or self.model.steps_wait):
            numbers += own.crashes
        return [move for number in numbers for move in moves[number]]

    def _moves_from(self, of: tuple[int, int, Path, BoundsLeft]) -> Computed[int, list[Move]]:
        return Computed(partial(self._moves_by, *of))

    def _moves_by(
        self, node: int, local: int, path: Path, left: BoundsLeft, number: int
    ) -> list[Move]:
        moves = [
            self.move(node, local, path, left, number, at_once=at_once)
            for at_once in self._speeds(node, left)
        ]
        return [move for move in moves if move is not None]

    def move(
        self, node: int, local: int, path: Path, left: BoundsLeft, number: int, *, at_once: bool
    ) -> Move | None:
        """Return the move of an action at the end of a path, relative to the start of the path."""
        encoding = self.encoding
        result = self.result(node, path.local, number, at_once=at_once)
        if result is None or (result.effect.ballots and not left.ballot):
            return None
        actions = tuple(encoding.actions[index] for index in (*path.actions, number))
        judgement = result.judgement
        if result.is_unnoticed and not self.model.bounds.every_step:
            if judgement is None:
                return None
            move = Move(0, 0, judgement, is_duty=False, actions=actions, is_reply=False)
        else:
            delta = (result.local - local << encoding.shifts[node]) + result.counted
            is_duty = not any(isinstance(action, CHOICES) for action in actions)
            is_reply = self._may_reply and not delta and self._are_hints(result)
            move = Move(delta, result.sent, judgement, is_duty, actions, is_reply)
            if move.only_tells and not move.is_wrong:
                return None
        self.reached.update(result.effect.reached)
        return move

    def _speeds(self, node: int, left: BoundsLeft) -> tuple[bool, ...]:
        return self.model.speeds(self.encoding.node_ids[node], can_crash=left.crash)

    def _own_actions(self, of: tuple[int, int]) -> OwnActions:
        encoding, (node, local) = self.encoding, of
        events = self.model.events(encoding.node_ids[node], encoding.locals[node][local])
        duties, choices, crashes = (tuple(map(encoding.number_of_action, kind)) for kind in events)
        timers = tuple(number for number in choices if isinstance(encoding.actions[number], Timer))
        asks = tuple(number for number in choices if number not in timers)
        return OwnActions(duties, asks, timers, crashes)

    # Replies that do not change their sender are sent immediately.

    def with_replies(self, state: int) -> int:
        """Return the state after every node has sent the replies that do not change it.

        Sending such a reply early is like delaying it in the network: it need not arrive, and it
        rules out no other step.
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
        return _union(move.sent for move in self.replies_of(node, key))

    def replies_of(self, node: int, key: int) -> list[Move]:
        """Return the replies of one node in its present state."""
        local, arriving = self._local(node, key), self.arriving(node, key)
        moves = self._moves_at(node, local, Path(local, ()), self.bounds_left(key), arriving)
        return [move for move in moves if move.is_reply]

    def _are_hints(self, result: StepResult) -> bool:
        """Whether none of the sent messages can cause a violation, now or later."""
        if result.sent & self.judge.remembered:
            return False
        if result.judgement is not None:
            if result.judgement.wrong is not None:
                return False
            self.judge.note_reached(result.judgement)
        return True

    # The library's real step, run once per input.

    def result(self, node: int, local: int, number: int, *, at_once: bool) -> StepResult | None:
        """Return the result of an action on a node in a local state; None if a bound forbids it."""
        known, key = self.results[node], (local, number, at_once)
        if key not in known and at_once:
            later = self.result(node, local, number, at_once=False)
            if later is None or not is_saving(later.effect.local):
                known[key] = later  # nothing in it depends on the speed
        if key not in known:
            self.steps += 1
            before, action = self.encoding.locals[node][local], self.encoding.actions[number]
            effect = self.model.effect(before, action, at_once=at_once)
            known[key] = None if effect is None else self._encoded(node, before, action, effect)
        return known[key]

    def _encoded(self, node: int, before: Local, action: Action, effect: Effect) -> StepResult:
        encoding, model = self.encoding, self.model
        local = encoding.number_of(node, effect.local)
        facts = (*effect.facts, *(Sent(e.sender.node_id, e.message) for e, _ in effect.sent))
        bits = [encoding.bit_of(fact) if is_remembered(fact) else 0 for fact in facts]
        sent = _union(bits) | _union(encoding.bit_of(Deliver(e)) for e, _ in effect.sent)
        on_disk = (Sent(e.sender.node_id, e.message, disk) for e, disk in effect.sent)
        judgement = self.judge.judgement(effect.wrong, on_disk, facts, bits)
        is_crash, is_timeout = isinstance(action, CRASHES), isinstance(action, Timer)
        counted = effect.ballots + (is_crash + (is_timeout << COUNTER_BITS) << COUNTER_BITS)
        is_unnoticed = not (sent or counted) and model.is_unnoticed(before, effect, judgement)
        return StepResult(
            effect, local, sent, counted << encoding.counters_at, judgement, is_unnoticed
        )

    # Quiescent states: no delivery, persist or restart changes them in a way that others notice.

    def quiet_ends(self, state: int) -> list[Path]:
        """Return each node's remaining unnoticed steps, until all its messages are delivered."""
        return [
            self._end_of(node, Path(state >> shift & LOCAL_MASK, ()), self.arriving(node, state))
            for node, shift in enumerate(self.encoding.shifts)
        ]

    def _end_of(self, node: int, path: Path, arriving: list[int]) -> Path:
        for number in (*self.own_actions[node, path.local].duties, *arriving):
            result = self.result(node, path.local, number, at_once=True)
            if result is not None and result.is_unnoticed and result.local != path.local:
                return self._end_of(node, Path(result.local, (*path.actions, number)), arriving)
        return path

    def undecided(self, state: int) -> Violation | None:
        """Return a violation if something should have been decided in this quiescent state."""
        if self.judge.only not in (None, DECIDES):
            return None
        ends = enumerate(self.quiet_ends(state))
        why = self.model.undecided([self.encoding.locals[node][end.local] for node, end in ends])
        return None if why is None else Violation(DECIDES, f"nothing happens any more, {why}")


def _union(masks: Iterable[int]) -> int:
    union = 0
    for mask in masks:
        union |= mask
    return union
