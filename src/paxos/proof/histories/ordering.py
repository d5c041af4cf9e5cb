"""Searches for an order of one partition's operations that the model allows.

This is the algorithm of Wing and Gong (1993): take an operation that no other one precedes, apply
it to the model, continue, and backtrack at a dead end. As in Lowe (2017), visited *configurations*
(a set of ordered operations and a state) are memoized. A set is stored relative to the first
operation that it lacks, so the cost of a step depends on the concurrency, not on the length of the
history.

Eight rules prune the search. None discards a valid order, and each is tested against a search of
all permutations. They rely on the model's hints: the state that an operation *needs*, and the one
that it *makes*. A model without hints gets the plain search. An operation is *unknown* if its
outcome is, and the search *takes* an operation by appending it to the order.

A. A read-only operation is taken as soon as it is possible. Any valid order that takes it later
   stays valid if it is moved to this point.
B. The search does not leave a state if a completed operation still needs it and no remaining
   operation makes it. Otherwise, the completed operation could never be taken.
C. An unknown operation is taken only if a possible next operation needs it. In an order with the
   fewest unknown operations, each is followed by one that needs it.
D. A sequence of steps is never undone if no remaining operation needs any of the states that it
   passes through, and none has the hint `VARIES`. Any valid order stays valid if these steps, and
   the reads that rule A took after them, are moved here, because nothing else needs those states.
E. A needed state must be reachable from the current state, or from a state made by an operation
   that was invoked earlier. If the model says that it is not, the search backtracks.
F. If only one operation makes a state, it must precede every operation that needs that state. So
   the earliest return of those operations is its deadline, even if it has no response.
G. States are merged if no operation can distinguish them. For example, the order of appends does
   not matter if their result is overwritten before anyone reads it. Only a refusal (see below) can
   need an unknown operation for such a state.
H. A path is dropped if an earlier one reached the same point with fewer unknown operations.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import accumulate

from msgspec.structs import replace

from paxos.immutable import Immutable
from paxos.proof.histories.history import NEVER, Operation
from paxos.proof.histories.sequential import Hint, Model, State

Watch = Callable[[int], str | None]
"""Called periodically with the number of configurations so far. Return a string to stop."""

WATCH_EVERY = 512

MAX_FRUITLESS_STEPS = 1_000
"""After this many configurations without progress, the search is retried without refusals."""


class Ordering(Immutable):
    """The result of a search."""

    possible: bool | None
    """Whether a valid order exists, or None if the search was stopped too early."""
    order: tuple[Operation, ...] = ()
    """A valid order, if one was found. It includes the unknown operations that it needs."""
    states: int = 0
    """The number of configurations that the search visited."""
    blocked: int = 0
    """The position of the latest response that a failed search could not get past."""
    stopped: str | None = None


def order(
    model: Model, operations: Sequence[Operation], max_states: int, watch: Watch | None = None
) -> Ordering:
    """Search one partition; stop at `max_states` configurations, or when `watch` returns a reason.

    If the search stops making progress, the history is first tried without its refusals.
    """
    search = _Search(model, operations)
    return (
        search.run(max_states, MAX_FRUITLESS_STEPS, watch)
        or _order_around_refusals(search, operations, max_states - len(search.seen), watch)
        or search.run(max_states, max_states, watch)
        or Ordering(None, states=max_states, stopped=f"{max_states:,} states seen")
    )


def _order_around_refusals(
    whole: _Search, operations: Iterable[Operation], max_states: int, watch: Watch | None
) -> Ordering | None:
    """Order the other operations, then insert the refusals. Return None if that is inconclusive."""
    refusals, others = split_refusals(whole.model, operations)
    if not refusals:
        return None
    found = _Search(whole.model, others).run(max_states, max_states, watch)
    if found is None:
        return None
    states = len(whole.seen) + found.states
    if not found.possible:
        return replace(found, states=states, blocked=whole.furthest)
    complete = put_refusals_in(whole.model, found.order, refusals)
    return None if complete is None else Ordering(True, complete, states)


@dataclass(slots=True)
class _Frame:
    """A step of the search, which may have to be undone."""

    taken: int  # -1 for the initial frame
    before: State
    state: State
    linearized: tuple[int, int, int]
    absorbed: list[int] = field(default_factory=list[int])
    choices: list[int] = field(default_factory=list[int])  # tried from the end
    unknown_later: bool = False  # whether unknown operations are tried after the choices
    blocker: int = -1
    settled: bool = False

    def close(self) -> None:
        """Discard the remaining alternatives to this step."""
        self.choices = []
        self.unknown_later = False


class _Search:
    """The search of one partition.

    An operation is *known* if it certainly took effect, and `due` holds its deadline (rule F).
    Known operations are numbered from 0 in invocation order, followed by the unknown ones.
    Invocations and returns form a linked list (Lowe 2017, section 3), whose head is entry 0.
    """

    def __init__(self, model: Model, operations: Iterable[Operation]) -> None:
        self.model = model
        by_invocation = sorted(operations, key=lambda op: op.invoked)
        deadlines = _deadlines(model, by_invocation)
        known: list[Operation] = []
        unknown: list[Operation] = []
        self.due: list[int] = []
        for operation, deadline in zip(by_invocation, deadlines, strict=True):
            if deadline < NEVER:
                known.append(operation)
                self.due.append(deadline)
            else:
                unknown.append(operation)
        self.operations = known + _relevant_unknowns(model, known, unknown)
        self.known = len(known)
        """The number of known operations, which is also the index of the first unknown one."""
        self.needs = [model.needs(op) for op in self.operations]
        self.makes = [model.makes(op) for op in self.operations]
        self.wants = [
            (need, Hint.VARIES) if result is Hint.VARIES else (need,)
            for need, result in zip(self.needs, self.makes, strict=True)
        ]
        """For each operation, what an earlier one may have to make for it: the state that it needs,
        and also `VARIES` (any state) if its own result depends on the previous state.
        """
        self.classify = model.classifier(self.operations)
        """Maps indistinguishable states to the same value (rule G)."""
        refusals, _ = split_refusals(model, known)
        self.has_refusals = bool(refusals)
        self._link()
        self._group()
        self._count()
        self.first = 0
        self.later = 0
        self.unknown_taken = 0
        """The operations ordered so far: all known ones below `first`, those in the bit set
        `later` (counted from `first`), and the unknown ones in the bit set `unknown_taken`.
        """
        self.seen: set[tuple[int, int, int, State]] = set()
        """The visited configurations: the three numbers above, and the classified state."""
        self.first_used: dict[tuple[int, int, State], int] = {}
        """For rule H: the unknown operations used when each configuration was first reached."""
        self.furthest = 0
        """The latest return event that the search has failed to get past so far."""
        self.least = self.remaining
        """The smallest number of known operations that have remained unordered so far."""
        # The root takes no operation, so it has no index and no previous state.
        root = _Frame(
            taken=-1, before=Hint.IMPOSSIBLE, state=model.initial, linearized=self._linearized()
        )
        self.stack = [root]
        self._expand(root)

    def _link(self) -> None:
        """Build the linked list of invocations and returns."""
        entries = [(op.invoked, i, True) for i, op in enumerate(self.operations[: self.known])]
        entries += [(at, i, False) for i, at in enumerate(self.due)]
        entries.sort()
        size = len(entries)
        self.call_at = [0] * self.known
        self.return_at = [0] * self.known
        self.owner = [-1] * (size + 1)
        for at, (_, i, is_call) in enumerate(entries, start=1):
            self.owner[at] = i
            (self.call_at if is_call else self.return_at)[i] = at
        self.after = [*range(1, size + 1), 0]
        self.before = [size, *range(size)]
        self.remaining = self.known

    def _group(self) -> None:
        """Group unknown operations with equal requests.

        The earliest of a group is always taken first, because it fits wherever a later one does.
        """
        groups: dict[object, list[int]] = defaultdict(list)
        for i in range(self.known, len(self.operations)):
            op = self.operations[i]
            groups[op.f, op.input, op.output].append(i)
        self.groups = list(groups.values())
        self.used = [0] * len(self.groups)
        self.group_of = {i: g for g, members in enumerate(self.groups) for i in members}
        self.groups_making: dict[State, list[int]] = defaultdict(list)
        for g, members in enumerate(self.groups):
            self.groups_making[self.makes[members[0]]].append(g)

    def _count(self) -> None:
        """Count the remaining operations, by the states that they need and make."""
        self.known_needs = Counter(self.needs[: self.known])
        self.all_needs = Counter(self.needs)
        self.all_makes = Counter(self.makes)
        self.needs_one = any(not isinstance(need, Hint) for need in self.known_needs)
        self.groups_leading_to = dict[State, list[int]]()

    # The search itself.

    def run(self, max_states: int, max_fruitless: int, watch: Watch | None) -> Ordering | None:
        """Search until an order is complete, or nothing is left to try.

        Return None after `max_states` configurations, or after more than `max_fruitless` without
        progress. Calling it again resumes the search.
        """
        seen = self.seen
        stack = self.stack
        next_watch = 0
        last_progress = len(self.seen)
        while self.remaining:
            frame = stack[-1]
            if not frame.choices and not self._queue_unknown(frame):
                # No choice is left, so this path cannot get past the next return. Backtrack.
                self.furthest = max(self.furthest, self.due[frame.blocker])
                self._backtrack(stack.pop())
                if not stack:
                    return Ordering(False, states=len(seen), blocked=self.furthest)
                continue
            next_frame = self._take(frame, frame.choices.pop())
            stack.append(next_frame)
            state_class = self.classify(next_frame.state)  # rule G
            if state_class is Hint.IMPOSSIBLE or self._is_dead_end(next_frame):
                continue  # the new frame has no choices, so the next iteration undoes it
            self._expand(next_frame)
            # The first three numbers encode the set of ordered operations: see `__init__`.
            configuration = (self.first, self.later, self.unknown_taken, state_class)
            earlier_unknown_bits = self.first_used.setdefault(
                (self.first, self.later, state_class), self.unknown_taken
            )
            # Rule H: an earlier path got here with a proper subset of these unknown operations.
            is_dominated = (
                earlier_unknown_bits != self.unknown_taken
                and (earlier_unknown_bits & self.unknown_taken) == earlier_unknown_bits
            )
            if configuration in seen or is_dominated:
                next_frame.close()
                continue
            seen.add(configuration)
            self._settle()  # rule D
            if len(seen) >= next_watch:
                next_watch = len(seen) + WATCH_EVERY
                stop_reason = watch(len(seen)) if watch is not None else None
                if stop_reason is not None:
                    return Ordering(None, states=len(seen), stopped=stop_reason)
            if self.remaining < self.least:  # progress: no earlier path ordered this many
                self.least = self.remaining
                last_progress = len(seen)
            if len(seen) >= max_states or len(seen) - last_progress > max_fruitless:
                return None
        return Ordering(True, self._order_so_far(), len(seen))

    def _order_so_far(self) -> tuple[Operation, ...]:
        """Return the operations that the frames on the stack have taken, in order."""
        taken: list[int] = []
        for frame in self.stack:
            if frame.taken >= 0:  # the initial frame takes nothing
                taken.append(frame.taken)
            taken += frame.absorbed
        return tuple(self.operations[i] for i in taken)

    def _linearized(self) -> tuple[int, int, int]:
        return self.first, self.later, self.unknown_taken

    def _take(self, frame: _Frame, i: int) -> _Frame:
        """Append operation `i` to the order."""
        linearized = self._linearized()
        state = self.model.step(frame.state, self.operations[i])
        self._mark_ordered(i)
        return _Frame(i, frame.state, state, linearized, blocker=frame.blocker)

    def _backtrack(self, frame: _Frame) -> None:
        for i in reversed(frame.absorbed):
            self._mark_unordered(i)
        if frame.taken >= 0:
            self._mark_unordered(frame.taken)
        self.first, self.later, self.unknown_taken = frame.linearized

    # The possible next operations.

    def _expand(self, frame: _Frame) -> None:
        """Take the read-only operations (rule A), and find the candidates for the next operation.

        An operation may come next if it was invoked before any unordered operation returned (Wing
        and Gong 1993, section 3).
        """
        state = frame.state
        operations = self.operations
        needs = self.needs
        makes = self.makes
        step = self.model.step
        possible: list[int] = []
        entry = self.after[0]  # walk the linked list, which ends at its head, entry 0
        while entry:
            i = self.owner[entry]  # the operation that this invocation or return belongs to
            if entry == self.return_at[i]:
                frame.blocker = i  # the unordered operation that returns first
                break
            need = needs[i]
            may_apply = need is Hint.ANY or need is Hint.VARIES or need == state
            if may_apply and step(state, operations[i]) is not Hint.IMPOSSIBLE:
                if makes[i] is Hint.SAME:  # read-only, so take it as part of this frame
                    self._mark_ordered(i)
                    frame.absorbed.append(i)
                else:
                    possible.append(i)
            entry = self.after[entry]
        if not self.remaining or self._cannot_reach(state):
            return
        # Choices are tried from the end, so the operation that returns first is tried first.
        possible.sort(key=self.return_at.__getitem__, reverse=True)
        frame.choices = possible
        frame.unknown_later = bool(self.groups)  # any unknown operations are tried afterward

    def _next_candidates(self, blocker: int) -> Iterator[int]:
        """Yield the candidates for the next operation: those invoked before `blocker` returns."""
        at = self.after[0]
        while at != self.return_at[blocker]:
            yield self.owner[at]
            at = self.after[at]

    def _queue_unknown(self, frame: _Frame) -> bool:
        """Queue the unknown operations, which are tried last. Return whether any choice is left."""
        if frame.unknown_later:
            frame.choices = self._unknown_choices(frame)
            frame.unknown_later = False
        return bool(frame.choices)

    def _unknown_choices(self, frame: _Frame) -> list[int]:
        """Return the unknown operations that a possible next operation needs (rule C)."""
        choices: list[int] = []
        # A worklist of needed states. `blocker` is the unordered operation that returns first.
        wanted = [need for i in self._next_candidates(frame.blocker) for need in self.wants[i]]
        seen_needs: set[State] = {Hint.ANY}  # every state satisfies `ANY`, so skip it
        seen_groups: set[int] = set()  # a group holds unknown operations with equal requests
        while wanted:
            need = wanted.pop()
            if need in seen_needs:
                continue
            seen_needs.add(need)
            for group in self._useful_groups(need):
                if group in seen_groups:
                    continue
                seen_groups.add(group)
                i = self._next_of(group, frame.blocker)
                if i < 0:  # no operation of this group can come next
                    continue
                wanted += self.wants[i]  # it may need another unknown operation before it
                if self._is_useful(frame.state, i):
                    choices.append(i)
        return choices

    def _is_useful(self, state: State, i: int) -> bool:
        """Whether an unknown operation is possible in this state, and passes rule G."""
        after = self.model.step(state, self.operations[i])
        return after is not Hint.IMPOSSIBLE and (
            self.has_refusals or self.classify(after) is not Hint.UNSEEN
        )

    def _useful_groups(self, need: State) -> Iterable[int]:
        """Return the groups of unknown operations that could make a needed state."""
        if need is Hint.VARIES:
            return range(len(self.groups))
        return (*self.groups_making.get(need, ()), *self.groups_making.get(Hint.VARIES, ()))

    def _next_of(self, g: int, blocker: int) -> int:
        """Return the next unknown operation of a group, or -1 if none was invoked early enough."""
        members = self.groups[g]
        used = self.used[g]
        is_ready = (
            used < len(members) and self.operations[members[used]].invoked < self.due[blocker]
        )
        return members[used] if is_ready else -1

    # The rules.

    def _is_dead_end(self, frame: _Frame) -> bool:
        """Whether the last step left a state that is still needed, and cannot return (rule B)."""
        left = frame.before
        is_needed = left != frame.state and self.known_needs[left] > 0
        return is_needed and not self.all_makes[left] and not self.all_makes[Hint.VARIES]

    def _settle(self) -> None:
        """Apply rule D: discard the alternatives to the last steps."""
        left = self.all_needs
        stack = self.stack
        if left[stack[-1].state] or left[Hint.VARIES] or self.all_makes[Hint.VARIES]:
            return
        for at in range(len(stack) - 1, 0, -1):
            step = stack[at]
            depends_on_state = self.makes[step.taken] is Hint.VARIES
            if step.settled or left[step.before] or depends_on_state:
                return
            step.settled = True
            stack[at - 1].close()

    def _cannot_reach(self, state: State) -> bool:
        """Whether the next state that an operation needs is unreachable from here (rule E)."""
        if not self.needs_one or not self.all_makes[Hint.VARIES]:
            return False
        at = self.after[0]
        sources = [state]
        while at:
            i = self.owner[at]
            if at == self.call_at[i]:
                sources.append(self.makes[i])
            elif not isinstance(need := self.needs[i], Hint):
                return not self._leads_to(sources, need) and not self._unknown_lead_to(need, i)
            at = self.after[at]
        return False

    def _leads_to(self, sources: Iterable[State], need: State) -> bool:
        """Whether one of these states is the needed one, or may become it."""
        candidates = (source for source in sources if not isinstance(source, Hint))
        return any(source == need or self.model.leads_to(source, need) for source in candidates)

    def _unknown_lead_to(self, need: State, blocker: int) -> bool:
        """Whether an unused unknown operation, invoked early enough, leads to the needed state."""
        if need not in self.groups_leading_to:
            states = [made for made in self.groups_making if self._leads_to([made], need)]
            self.groups_leading_to[need] = [g for made in states for g in self.groups_making[made]]
        return any(self._next_of(g, blocker) >= 0 for g in self.groups_leading_to[need])

    # The set of ordered operations.

    def _mark_ordered(self, i: int) -> None:
        """Mark an operation as ordered, and remove it from the linked list."""
        need = self.needs[i]
        self.all_needs[need] -= 1
        self.all_makes[self.makes[i]] -= 1
        if i >= self.known:  # an unknown operation, which is not in the list
            self.used[self.group_of[i]] += 1
            self.unknown_taken |= 1 << (i - self.known)
            return
        self.known_needs[need] -= 1
        self.remaining -= 1
        before = self.before
        after = self.after
        # Unlink the return first, so that the invocation's `after` still points into the list.
        for entry in (self.return_at[i], self.call_at[i]):
            left = before[entry]
            right = after[entry]
            after[left] = right
            before[right] = left
        # `first` is the lowest unordered operation. Bit k of `later` says whether operation
        # `first + k` is ordered.
        if i != self.first:
            self.later |= 1 << (i - self.first)
            return
        # Advance `first` past the operations that are already ordered. Bit 0 stands for `first`
        # itself, and is never set.
        later = self.later >> 1
        lowest_zero_bit = ~later & (later + 1)
        skipped = lowest_zero_bit.bit_length() - 1
        self.first += 1 + skipped
        self.later = later >> skipped

    def _mark_unordered(self, i: int) -> None:
        """Undo `_mark_ordered`. The caller restores the bit sets and `first` from the frame."""
        need = self.needs[i]
        self.all_needs[need] += 1
        self.all_makes[self.makes[i]] += 1
        if i >= self.known:  # an unknown operation, which is not in the list
            self.used[self.group_of[i]] -= 1
            return
        self.known_needs[need] += 1
        self.remaining += 1
        before = self.before
        after = self.after
        # A removed entry still points to its neighbors. Relink in the reverse order of removal.
        for entry in (self.call_at[i], self.return_at[i]):
            left = before[entry]
            right = after[entry]
            after[left] = entry
            before[right] = entry


def _deadlines(model: Model, operations: Sequence[Operation]) -> list[int]:
    """Return the deadline by which each operation took effect, or `NEVER` (rule F)."""
    due = [op.due for op in operations]
    makes = [model.makes(op) for op in operations]
    times = Counter([model.initial, Hint.SAME, *makes])
    only_makers = {s: i for i, s in enumerate(makes) if times[s] == 1 and not times[Hint.VARIES]}
    for i in sorted(range(len(due)), key=due.__getitem__):
        at = due[i]
        maker = only_makers.get(model.needs(operations[i]))
        while maker is not None and at < due[maker]:
            due[maker] = at
            maker = only_makers.get(model.needs(operations[maker]))
    return due


def _relevant_unknowns(
    model: Model, known: list[Operation], unknown: list[Operation]
) -> list[Operation]:
    """Return the unknown operations that may matter.

    The others neither enable nor prevent an order. A read-only operation can be ignored. So can one
    that makes a state that no operation needs, provided that no operation has varying hints.
    """
    remaining = [op for op in unknown if model.makes(op) is not Hint.SAME]
    while True:  # dropping one operation may make another one useless
        candidates = [*known, *remaining]
        needs = {model.needs(op) for op in candidates}
        if Hint.VARIES in needs or any(model.makes(op) is Hint.VARIES for op in candidates):
            return remaining
        useful = [op for op in remaining if model.makes(op) in needs]
        if len(useful) == len(remaining):
            return remaining
        remaining = useful


# A *refusal* is an operation that changes nothing and only shows what the state was not, typically
# a failed cas. While a refusal is unordered, any operation may be needed just to leave the
# forbidden state, so the search can prune little. But refusals rarely decide the verdict. If the
# other operations have no valid order, neither does the history, and if they have one, the refusals
# usually fit into it.


def split_refusals(
    model: Model, operations: Iterable[Operation]
) -> tuple[list[Operation], list[Operation]]:
    """Separate the refusals from the other operations."""
    refusals = list[Operation]()
    others = list[Operation]()
    for op in operations:
        refused = model.makes(op) is Hint.SAME and model.needs(op) is Hint.VARIES
        (refusals if refused else others).append(op)
    return refusals, others


def put_refusals_in(
    model: Model, order: Sequence[Operation], refusals: Iterable[Operation]
) -> tuple[Operation, ...] | None:
    """Insert each refusal into an order as early as possible. Return None if one does not fit."""
    known_refusals = (op for op in refusals if op.known)
    waiting = deque(sorted(known_refusals, key=lambda op: op.invoked))
    merged: list[Operation] = []
    state = model.initial
    refusal_deadline = NEVER  # the earliest return among the refusals that have not fit yet
    # For each index in the order, the earliest return among the operations from there on.
    returns_backward = (op.due for op in reversed(order))
    earliest_returns = list(accumulate(returns_backward, min, initial=NEVER))
    earliest_returns.reverse()
    # Try the waiting refusals before the first step, and again after each step.
    for step, next_return in zip((None, *order), earliest_returns, strict=True):
        if step is not None:
            if refusal_deadline < step.invoked:
                return None  # a refusal had to precede this step, but did not fit
            state = model.step(state, step)
            merged.append(step)
        index = 0
        refusal_deadline = NEVER
        # A refusal may go here only if it was invoked before every unplaced operation returned.
        while index < len(waiting) and waiting[index].invoked < min(next_return, refusal_deadline):
            if model.step(state, waiting[index]) is Hint.IMPOSSIBLE:
                refusal_deadline = min(refusal_deadline, waiting[index].due)
                index += 1
            else:
                merged.append(waiting[index])
                del waiting[index]
    return None if waiting else tuple(merged)
