"""Each operation of each container does what it does in plain Python, whatever its size.

The operations come from `dir()` of the real types, so a method that a view lacks is tried, too.
"""

# ruff: noqa: S102 - each operation is a line of code

import importlib
import os
import re
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

import pytest
from pydantic import BaseModel, TypeAdapter

from paxos.errors import MisuseError
from paxos.state_machine import TypedStateMachine, command, query
from paxos.state_machine._evaluation import evaluator
from paxos.testing import LocalCluster
from state_machine.evaluation.tree_kit import Leader, exact, plain_python

SEED = int(os.environ.get("PAXOS_SEED", "0"))
SMALL, LARGE = 6, 320

MAX_OUTCOME = 10_000
"""For a large container, a longer one would exceed the limit of a result."""


def pairs(size):
    return {number: number % 5 for number in range(size)}


MAKERS = {
    "a_list": lambda size: list(range(size)),
    "a_deque": lambda size: deque(range(size)),
    "a_full_deque": lambda size: deque(range(size), size),
    "a_set": lambda size: set(range(size)),
    "a_dict": pairs,
    "a_defaultdict": lambda size: defaultdict(int, pairs(size)),
    "an_ordered_dict": lambda size: OrderedDict(pairs(size)),
    "a_counter": lambda size: Counter(pairs(size)),
}


class Model(BaseModel):
    value: Any


MODULES = "bisect copy heapq json msgspec numpy operator pickle pprint pydantic_core yaml"
NAMES = {name: importlib.import_module(name) for name in MODULES.split()}
NAMES |= {it.__name__: it for it in (Counter, OrderedDict, defaultdict, deque, Model, TypeAdapter)}
NAMES["abc"] = importlib.import_module("collections.abc")


def contents(container):
    if isinstance(container, set):
        return repr(sorted(container, key=str))
    items = container.items() if isinstance(container, dict) else container
    return repr((container.__class__, getattr(container, "maxlen", None), list(items)))


class Containers(TypedStateMachine):
    a_list: list[int]
    a_deque: deque[int]
    a_full_deque: deque[int]
    a_set: set[int]
    a_dict: dict[int, int]
    a_defaultdict: defaultdict[int, int]
    an_ordered_dict: OrderedDict[int, int]
    a_counter: Counter[int]

    @command
    def fill(self, name: str, size: int) -> None:
        setattr(self, name, MAKERS[name](size))

    @command
    def run(self, name: str, code: str) -> str:
        """Return the result or the error, and then what the same call sees in the container."""
        names = {**NAMES, "self": self, "it": getattr(self, name), "result": None}
        try:
            exec(code, names)
            result = names["result"]
            is_same = result is getattr(self, name)
            outcome = is_same, exact(list(result) if isinstance(result, Iterator) else result)
        except Exception as error:  # noqa: BLE001 - any error is an outcome
            outcome = type(error).__name__, str(error)
        return re.sub(r"0x\w+", "", repr((outcome, contents(getattr(self, name)))))

    @query
    def show(self, name: str) -> str:
        return contents(getattr(self, name))


OPERANDS = [
    *("3", "[3, 900, 900]", "(3, 900)", "deque([3, 900])", "{3, 900}", "frozenset({3, 900})"),
    *("{3: 1, 900: 2}", "Counter({3: 9, 900: 2})", "OrderedDict({900: 2, 3: 1})"),
    *("{3: 1, 900: 2}.keys()", "{3: 3, 900: 2}.items()", "it.copy()", "it", "it.__class__()"),
]
READERS = [
    "(n for n in (3, 900, 900, 901) if n not in it)",
    "(len(it) + 900 for _ in range(3))",
    "((n, len(it)) for n in (3, 900, 900, 901) if n not in it)",
    "(900 // n for n in (1, 2, 0))",
]
ARGUMENTS = [
    *("", "0", "-1", "900", "-900", "None", "True", "3.0", "'text'", "[[]]", "[(3, 1), (900, 2)]"),
    *("slice(1, 4)", "slice(None, None, -2)", "slice(1, 4), [7]", "slice(0, 4, 2), [7, 8]"),
    *("3, 7", "900, 7", "-2, 7", "3, False", "3, 1, 5", "3, -900, 2", "[3], [900]"),
    *("key=lambda n: -n", "key=lambda n: len(it) * n", "reverse=True", "last=False", "key=3"),
    *(f"slice(1, 2), {reader}" for reader in READERS[:2]),
    *OPERANDS,
    *READERS,
]
SYMBOLS = {"+": "add", "-": "sub", "*": "mul", "&": "and", "|": "or", "^": "xor"}
COMPARISONS = ["==", "!=", "<", "<=", ">", ">=", "in"]

NOT_OPERATIONS = {
    *("__class__", "__class_getitem__", "__init__", "__init_subclass__", "__new__"),
    *("__subclasshook__", "__getattribute__", "__setattr__", "__delattr__", "__dir__"),
    *("__doc__", "__module__", "__firstlineno__", "__static_attributes__", "__weakref__"),
    *("__sizeof__", "__getstate__", "__hash__"),
}
"""These describe the class, or the object's memory. They are the view's own."""

TAKES_A_DICT_FOR_A_LIST = "result = bisect.insort(it, 3)"
"""A real dict raises `TypeError`, and a view `AttributeError`."""

HOOKS = ["None", "str", "list", "vars", "lambda _: None", "lambda o: type(o).__name__"]
SERIALIZERS = [
    "json.dumps({}, default={})",
    "json.dumps({}, default={}, indent=1)",
    "''.join(json.JSONEncoder(default={1}).iterencode({0}))",
    "msgspec.json.encode({}, enc_hook={})",
    "msgspec.msgpack.encode({}, enc_hook={})",
    "msgspec.to_builtins({}, enc_hook={})",
    "pydantic_core.to_json({}, fallback={})",
    "Model(value={}).model_dump(mode='json', fallback={})",
]
CONVERSIONS = [
    *("pickle.dumps({})", "copy.copy({})", "copy.deepcopy({})"),
    *("yaml.dump({})", "yaml.safe_dump({})", "pprint.pformat({})", "format({})", "hash({})"),
    *("Model(value={}).model_dump()", "Model(value={}).model_dump_json()"),
    *("TypeAdapter(it.__class__).validate_python({}, strict=True)", "vars({})", "bool({})"),
    *("TypeAdapter(list[int] | dict[int, int]).validate_python({})", "numpy.shape({})"),
    *("msgspec.convert({}, list[int])", "msgspec.convert({}, dict[int, int])"),
    *("numpy.array({}).tolist()", "(numpy.int64(2) * {}).__class__", "numpy.sum({})"),
    *("list({})", "tuple({})", "set({})", "dict({})", "Counter({})", "OrderedDict({})"),
    *("deque({})", "sorted({})", "list(reversed({}))", "'%s' % {}", "(lambda **k: k)(**{})"),
    *("heapq.heappush({}, -1)", "bisect.insort({}, 3)", "sum([{0}, {0}], it.__class__())"),
]
LOOPS = [
    *("it.clear()", "it.pop()", "it.pop(4)", "it.append(1)", "it.add(900)", "it.discard(4)"),
    *("it[4] = 9", "it[900] = 9", "del it[4]", "del it[4]; it[4] = 9", "it.move_to_end(4)"),
    *("it.insert(0, 1)", "it.rotate()", "it.reverse()", "it.copy()", "it.remove(n)"),
]


def methods(subject, kind):
    for name in sorted(set(dir(kind)) - NOT_OPERATIONS):
        is_method = callable(getattr(kind, name))
        # Only Python's operators call these, and treat NotImplemented like an error.
        is_operator = re.fullmatch(r"__(r?(add|sub|mul|and|or|xor)|eq|ne|[lg][te])__", name)
        if not is_method:
            yield f"result = {subject}.{name}"
        elif not is_operator:
            yield from (f"result = {subject}.{name}({given})" for given in ARGUMENTS)


def operators(subject):
    for other in OPERANDS:
        for left, right in [(subject, other), (other, subject)]:
            yield from (f"result = {left} {symbol} {right}" for symbol in [*SYMBOLS, *COMPARISONS])
            for symbol, name in SYMBOLS.items():
                both = f"a = alias = {left}; {{}}; result = a is alias, a, alias"
                yield both.replace("{}", f"a {symbol}= {right}")
                yield both.replace("{}", f"a = operator.i{name}(a, {right})")


def libraries():
    for value in ["it", "{'a': [it]}"]:
        yield from (
            f"result = {code.format(value, hook)}" for code in SERIALIZERS for hook in HOOKS
        )
        yield from (f"result = {code.format(value)}" for code in CONVERSIONS)
    yield "result = [name for name in abc.__all__ if isinstance(it, getattr(abc, name))]"
    yield "match it:\n case [a, *b]: result = b\n case {3: a, **b}: result = b"
    yield "it.default_factory = None; result = it[900]"


def loops(subject):
    for order in ["iter", "reversed"]:
        for change in LOOPS:
            body = f" result.append(n)\n if len(result) == 3: {change}"
            yield f"result = []\nfor n in {order}({subject}):\n{body}"
            yield f"result = {order}({subject}); n = 2; {change}; result = list(result)"


def operations(name):
    example = MAKERS[name](SMALL)
    subjects = {"it": example}
    if name in {"a_dict", "an_ordered_dict"}:
        subjects |= {
            f"it.{part}()": getattr(example, part)() for part in ("keys", "values", "items")
        }
    for subject, value in subjects.items():
        yield from methods(subject, type(value))
        yield from operators(subject)
        yield from loops(subject)
    for code in libraries():
        if code != TAKES_A_DICT_FOR_A_LIST or not isinstance(example, dict):
            yield code


@contextmanager
def on_evaluator():
    leader = Leader(Containers)
    yield lambda method, *args: (leader.ask if method == "show" else leader.call)(
        getattr(Containers, method).call(*args)
    )


@contextmanager
def on_instance():
    instance = Containers()
    yield lambda method, *args: getattr(instance, method)(*args)


@contextmanager
def on_cluster():
    with LocalCluster(Containers, nodes="A") as cluster:
        yield lambda method, *args: (cluster.ask if method == "show" else cluster.call)(
            getattr(Containers, method).call(*args)
        )


@cache
def worth_running(name):
    """Most combinations raise `TypeError`. Keep one for each such message, and all others."""
    plain = plain_python(Containers)
    messages, codes = set(), []
    for code in operations(name):
        plain.fill(name, SMALL)
        outcome = plain.run(name, code)
        is_repeated = outcome.startswith("(('TypeError'") and outcome in messages
        if not is_repeated and len(outcome) < MAX_OUTCOME:
            codes.append(code)
        messages.add(outcome)
    return codes


def can_be_stored(container):
    values = container.values() if isinstance(container, dict) else ()
    has_factory = getattr(container, "default_factory", int) is int
    return has_factory and all(type(item) is int for item in [*container, *values])


def without_wording(outcome):
    """A view has its own text for an argument of the wrong type, and for an invalid pair."""
    for error in ["'TypeError', ", "'ValueError', '(dictionary update|not enough|too many|need)"]:
        outcome = re.sub(rf"""^\(\({error}.*?["']\), (?=["'])""", error, outcome)
    return outcome.replace("('KeyError', '')", "('KeyError', 'None')")  # a quirk of OrderedDict


def differences(call, name, size, codes):
    plain = plain_python(Containers)
    plain.fill(name, size)
    call("fill", name, size)
    before = plain.show(name)
    for code in codes:
        expected = plain.run(name, code), plain.show(name)
        if can_be_stored(getattr(plain, name)):  # otherwise, it is converted or refused
            try:
                found = call("run", name, code), call("show", name)
            except MisuseError as error:
                found = str(error), ""
            if (without_wording(found[0]), found[1]) != (without_wording(expected[0]), expected[1]):
                yield code, found[0][:150], expected[0][:150]
            if found[1] != before:
                if name == "a_set":  # it would keep the order of its stored items
                    call("fill", name, 0)
                call("fill", name, size)
        plain.fill(name, size)


@pytest.fixture(autouse=True)
def each_call_starts_with_views(monkeypatch):
    monkeypatch.setattr(evaluator, "PLAN_CALLS", 0)


@pytest.mark.long
@pytest.mark.parametrize("size", [SMALL, LARGE])
@pytest.mark.parametrize("name", MAKERS)
@pytest.mark.parametrize(("running", "stride"), [(on_instance, 1), (on_cluster, 7)])
def test_each_operation_equals_plain_python(running, stride, name, size):
    """A cluster is slower, so the seed selects a part of the operations for it."""
    codes = worth_running(name)[SEED % stride :: stride]
    with running() as call:
        assert list(differences(call, name, size, codes)) == [], SEED


@pytest.mark.parametrize("name", MAKERS)
def test_each_operator_of_a_view_equals_plain_python(name):
    codes = [code for code in operators("it") if "operator" not in code][::7]
    with on_evaluator() as call:
        assert list(differences(call, name, LARGE, codes)) == []
