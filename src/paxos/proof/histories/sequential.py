# ruff: noqa: D102 - `Model` says what its methods return
"""Sequential models: how an object behaves with a single client.

A model is a sequential specification (Herlihy and Wing 1990, section 2.2). Four are built in: a
register, a key-value store, a counter and a queue. To write your own, subclass `Model`.
"""

from abc import ABC, abstractmethod
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Hashable, Sequence
from enum import Enum
from typing import ClassVar, TypeAlias, cast

from msgspec.structs import replace

from paxos.proof.histories.history import NEVER, Missing, Operation

__all__ = ["MODELS", "CounterModel", "Hint", "KeyValue", "Model", "QueueModel", "Register", "State"]

State: TypeAlias = Hashable


SILENT = (Missing.NO_ANSWER, Missing.NO_VALUE)
"""The outputs that reveal nothing about the state."""


class Hint(Enum):
    """Special values that a model's methods return instead of a state."""

    IMPOSSIBLE = "impossible"  # the operation cannot have this output in this state
    ANY = "any"  # the operation is possible in every state
    SAME = "same"  # the operation leaves every state unchanged
    VARIES = "varies"  # the answer depends on the state
    UNSEEN = "unseen"  # a state that is never read: see `Model.classifier`

    __hash__ = object.__hash__  # faster than Enum's own hash


class Model(ABC):
    """A sequential specification.

    `step` defines the behavior. `needs` and `makes` are optional hints that speed up the checker,
    and must be consistent with `step`. States must be immutable and hashable.
    """

    initial: State

    @abstractmethod
    def step(self, state: State, operation: Operation) -> State:
        """Return the state after an operation, or `Hint.IMPOSSIBLE` if its output cannot occur.

        An operation without a response has the output `Missing.NO_ANSWER`, which matches any
        outcome.
        """

    def partition(self, operation: Operation) -> Hashable:
        """Return the partition of an operation. Different partitions never affect each other.

        They are checked separately, because linearizability is local (Herlihy and Wing 1990,
        theorem 1).
        """
        return operation.key

    def normalized(self, operation: Operation) -> Operation:
        """Convert an operation from another notation to the form that the model expects."""
        return operation

    def complaint(self, operation: Operation) -> str | None:
        """Return an error message if the model does not support the operation, or else None."""
        return None

    def needs(self, operation: Operation) -> State:
        """Return the only state in which the operation is possible, `Hint.ANY` or `Hint.VARIES`."""
        return Hint.VARIES

    def makes(self, operation: Operation) -> State:
        """Return the state that the operation always produces, `Hint.SAME` or `Hint.VARIES`."""
        return Hint.VARIES

    def leads_to(self, state: State, wanted: State) -> bool:
        """Whether operations with the hint `VARIES` could ever turn `state` into `wanted`."""
        return True

    def classifier(self, operations: Sequence[Operation]) -> Callable[[State], State]:
        """Return a function that merges states that these operations cannot distinguish.

        The function returns `Hint.IMPOSSIBLE` for a state that is part of no valid order. It
        returns `Hint.UNSEEN` for a state that enables no operation, now or later, except a refusal
        such as a failed cas.
        """
        return lambda state: state


class Register(Model):
    """A register with read, write and cas (compare-and-swap). Each key is a separate register.

    The initial value is None. The input of cas is `(expected, new)`, and its output is False if the
    comparison failed.
    """

    names: ClassVar[dict[str, str]] = {"read": "read", "write": "write", "cas": "cas"}
    """The values of `f`, and the operation that each one names."""

    initial: State = None

    def step(self, state: State, operation: Operation) -> State:
        match self.names[operation.f]:
            case "read":
                fits = operation.output is Missing.NO_ANSWER or operation.output == state
                return state if fits else Hint.IMPOSSIBLE
            case "cas":
                expected, new = _pair(operation)
                if operation.output is False:  # the cas reported a mismatch
                    return state if state != expected else Hint.IMPOSSIBLE
                return new if state == expected else Hint.IMPOSSIBLE
            case "append":
                return _appended(state, operation)
            case "delete":
                return None
            case _:  # a write
                return operation.input

    def needs(self, operation: Operation) -> State:
        match self.names[operation.f]:
            case "read":
                answer = operation.output
                return Hint.ANY if answer is Missing.NO_ANSWER else answer
            case "cas":
                return Hint.VARIES if operation.output is False else _pair(operation)[0]
            case "append":  # fails if the value is a number
                return Hint.VARIES
            case _:
                return Hint.ANY

    def makes(self, operation: Operation) -> State:
        match self.names[operation.f]:
            case "read":
                return Hint.SAME
            case "cas":
                return Hint.SAME if operation.output is False else _pair(operation)[1]
            case "append":
                return Hint.VARIES
            case "delete":
                return None
            case _:
                return operation.input

    def normalized(self, operation: Operation) -> Operation:
        """Extract the key from a `[key, value]` pair, as Jepsen writes for multiple registers."""
        given, answer = map(_parts, (operation.input, operation.output))
        is_cas = self.names.get(operation.f) == "cas"
        if operation.key is not None or len(given) != 2 or (is_cas and not _parts(given[1])):
            return operation
        found = answer[1] if len(answer) == 2 else operation.output
        return replace(operation, key=given[0], input=given[1], output=found)

    def complaint(self, operation: Operation) -> str | None:
        name = self.names.get(operation.f)
        if name is None:
            return f"f must be one of {', '.join(self.names)}, not {operation.f!r}"
        return _register_complaint(name, operation)


class KeyValue(Register):
    """A key-value store with get, put, delete, cas and append.

    The state is the value of one key, or None if the key does not exist. `append` treats a missing
    key as an empty string.
    """

    names: ClassVar[dict[str, str]] = {
        "get": "read",
        "put": "write",
        "delete": "delete",
        "cas": "cas",
        "append": "append",
    }

    def leads_to(self, state: State, wanted: State) -> bool:
        """Whether `wanted` starts with `state`, since appending can only extend a value."""
        start = "" if state is None else state
        return isinstance(wanted, str) and isinstance(start, str) and wanted.startswith(start)

    def classifier(self, operations: Sequence[Operation]) -> Callable[[State], State]:
        """Return a function that maps the strings that no operation can observe to `UNSEEN`.

        Appends only extend a string, so it can be observed only if it is a prefix of a value that
        is read or expected.
        """
        has_numbers = any(isinstance(self.makes(op), int) for op in operations)
        # The prefix argument holds only for strings, and only if no subclass overrides `step`.
        if has_numbers or type(self).step is not KeyValue.step:
            return super().classifier(operations)
        # The value that each cas expects, and the output of every other operation.
        observed = (_pair(op)[0] if self.names[op.f] == "cas" else op.output for op in operations)
        sorted_strings = sorted({value for value in observed if isinstance(value, str)})

        def classify(state: State) -> State:
            if not isinstance(state, str):
                return state
            # If any string starts with `state`, the first one that is not below it does.
            index = bisect_left(sorted_strings, state)
            is_prefix = index < len(sorted_strings) and sorted_strings[index].startswith(state)
            return state if is_prefix else Hint.UNSEEN

        return classify

    def complaint(self, operation: Operation) -> str | None:
        if operation.f in self.names and operation.key is None:
            return f'a {operation.f} needs a "key": a string or a whole number'
        if operation.f == "put" and operation.input is None:
            return "a key cannot have the value null: use delete"
        return super().complaint(operation)


class CounterModel(Model):
    """A counter with add and read, which starts at 0. Each key is a separate counter.

    The output of add is the new value, if the counter returns it.
    """

    initial: State = 0

    def step(self, state: State, operation: Operation) -> State:
        total = cast("int", state) + _added(operation)
        return total if operation.output in (*SILENT, total) else Hint.IMPOSSIBLE

    def needs(self, operation: Operation) -> State:
        answer = operation.output
        return Hint.ANY if answer in SILENT else cast("int", answer) - _added(operation)

    def makes(self, operation: Operation) -> State:
        if operation.f == "read":
            return Hint.SAME
        return Hint.VARIES if operation.output in SILENT else operation.output

    def complaint(self, operation: Operation) -> str | None:
        f = operation.f
        answer = operation.output
        if f not in ("add", "read"):
            return f"f must be one of add, read, not {f!r}"
        if f == "add" and not _is_number(operation.input):
            return "an add needs a whole number as its value"
        if f == "read" and operation.input not in (None, Missing.NO_VALUE):
            return "the invoke of a read takes no value: put the result in the ok event"
        is_valid = _is_number(answer) or answer in (SILENT if f == "add" else [Missing.NO_ANSWER])
        return None if is_valid else f"the ok of {f} needs the counter's value"


class QueueModel(Model):
    """A FIFO queue with put and pop, which starts empty. Each key is a separate queue.

    The output of pop is the first item, or None if the queue is empty.
    """

    initial: State = ()

    def step(self, state: State, operation: Operation) -> State:
        items = _parts(state)
        if operation.f == "put":
            return (*items, operation.input)
        first = items[0] if items else None
        fits = operation.output is Missing.NO_ANSWER or operation.output == first
        return items[1:] if fits else Hint.IMPOSSIBLE

    def needs(self, operation: Operation) -> State:
        if operation.f == "put" or operation.output is Missing.NO_ANSWER:
            return Hint.ANY
        return () if operation.output is None else Hint.VARIES

    def makes(self, operation: Operation) -> State:
        return Hint.SAME if operation.f == "pop" and operation.output is None else Hint.VARIES

    def classifier(self, operations: Sequence[Operation]) -> Callable[[State], State]:
        """Return a function that maps equivalent queues to the same state.

        It maps a queue whose order contradicts the pops to `IMPOSSIBLE`. In any other queue, it
        replaces the items that no pop returns with None, because nothing can tell them apart.
        """
        if type(self).step is not QueueModel.step:  # a subclass may not be first in, first out
            return super().classifier(operations)
        puts = Counter(op.input for op in operations if op.f == "put")
        pops = [op for op in operations if op.f == "pop"]
        popped = Counter(op.output for op in pops if op.known and op.output is not None)
        if not popped <= puts:  # some item is popped more often than it is put
            return lambda _: Hint.IMPOSSIBLE
        returned_items = {op.output for op in pops}
        # The pop of each item that is put only once.
        only_pop = {op.output: op for op in pops if op.known and puts[op.output] == 1}
        # The position at which the first pop without a response is invoked.
        unanswered = (op.invoked for op in pops if op.output is Missing.NO_ANSWER)
        first_unanswered = min(unanswered, default=NEVER)

        def classify(state: State) -> State:
            earliest = 0  # the earliest position by which all previous items can be popped
            for item in _parts(state):
                pop = only_pop.get(item)
                if pop is not None:
                    if pop.due < earliest:  # it returned before the items ahead could be popped
                        return Hint.IMPOSSIBLE
                    earliest = max(earliest, pop.invoked)
                elif item not in returned_items:  # only a pop without a response can remove it
                    earliest = max(earliest, first_unanswered)
            return tuple(item if item in returned_items else None for item in _parts(state))

        return classify

    def complaint(self, operation: Operation) -> str | None:
        answer = operation.output
        is_valid_input = _is_value(operation.input)
        match operation.f:
            case "put" if operation.input is None or not is_valid_input:
                return "a put needs an item as its value: a string or a whole number"
            case "put" if answer not in (Missing.NO_ANSWER, Missing.NO_VALUE, operation.input):
                return "the ok of a put has a different value than its invoke: leave it out"
            case "pop" if operation.input not in (None, Missing.NO_VALUE):
                return "the invoke of a pop takes no value: put the item in the ok event"
            case "pop" if answer is not Missing.NO_ANSWER and not _is_value(answer):
                return "the ok of a pop needs the item, or null if there was none"
            case "put" | "pop":
                return None
            case _:
                return f"f must be one of put, pop, not {operation.f!r}"


MODELS: dict[str, type[Model]] = {
    "register": Register,
    "kv": KeyValue,
    "counter": CounterModel,
    "queue": QueueModel,
}
"""The models, by their names for `paxos check --model`."""


def _pair(operation: Operation) -> tuple[Hashable, Hashable]:
    return cast("tuple[Hashable, Hashable]", operation.input)  # `complaint` has checked it


def _appended(state: State, operation: Operation) -> State:
    if state is None:
        return operation.input
    if isinstance(state, str) and isinstance(operation.input, str):
        return state + operation.input
    return Hint.IMPOSSIBLE


def _added(operation: Operation) -> int:
    return cast("int", operation.input) if operation.f == "add" else 0  # `complaint` has checked it


def _is_number(value: Hashable) -> bool:
    return isinstance(value, int) and not isinstance(value, bool)


def _is_value(value: Hashable) -> bool:
    """Whether this is a valid value. Booleans are excluded, because True equals 1 in Python."""
    return value is None or (isinstance(value, int | str) and not isinstance(value, bool))


def _parts(value: Hashable) -> tuple[Hashable, ...]:
    return cast("tuple[Hashable, ...]", value) if isinstance(value, tuple) else ()


def _is_pair(value: Hashable) -> bool:
    return len(_parts(value)) == 2 and all(map(_is_value, _parts(value)))


def _register_complaint(name: str, operation: Operation) -> str | None:
    """Describe what is wrong with an operation, if anything. `name` is its canonical name."""
    recorded_name = operation.f
    argument = operation.input
    answer = operation.output
    is_input_empty = argument in (None, Missing.NO_VALUE)
    match name:
        case "read" if not is_input_empty:
            return f"the invoke of a {recorded_name} takes no value: put the result in the ok event"
        case "delete" if not is_input_empty:
            return f"a {recorded_name} takes no value: leave it out"
        case "cas" if not _is_pair(argument):
            return f"{recorded_name} needs a pair as its value: [expected, new]"
        case "append" if not isinstance(argument, str):
            return f"{recorded_name} needs a string as its value"
        case "write" if not _is_value(argument):
            return f"a {recorded_name} needs a value: a string, a whole number or null"
        case "read" if answer is not Missing.NO_ANSWER and not _is_value(answer):
            valid_values = "a string, a whole number, or null for nothing"
            return f"the ok of a {recorded_name} needs the value that was read: {valid_values}"
        case _:
            has_result = name == "read" or (name == "cas" and isinstance(answer, bool))
            # Any other response must be empty, or repeat the input.
            if has_result or answer in (*SILENT, None, argument):
                return None
            return (
                f"the ok of a {recorded_name} has a different value than its invoke: leave it out"
            )
