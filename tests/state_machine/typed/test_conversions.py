"""Functions that copy or convert treat the state's containers as they treat `dict` and `list`."""

import copy
import dataclasses
import json
import marshal  # noqa: TID251 - a user may call it
import pickle  # noqa: TID251 - a user may call it
import plistlib
import pprint
import reprlib
import xmlrpc.client
from collections import ChainMap, OrderedDict, deque
from contextlib import suppress
from types import MappingProxyType
from typing import Any, NamedTuple, TypedDict
from urllib.parse import urlencode

import attrs
import msgpack
import msgspec
import pydantic_core
import pytest
import tomli_w
import yaml

from paxos.state_machine import CommandError, TypedStateMachine, command, query
from state_machine.replicas import replica_of, run


@dataclasses.dataclass
class Data:
    items: dict[str, list[int]]


@attrs.define
class Attrs:
    items: dict[str, list[int]]


class Record(msgspec.Struct):
    items: dict[str, list[int]]


class Named(NamedTuple):
    items: dict[str, list[int]]


class Typed(TypedDict):
    items: dict[str, list[int]]


def holding(kind: Any, value):
    return kind(items=value)


NESTED = {"b": [2, 1], "a": []}
KINDS = {
    "flat_dict": (dict[str, int], {"b": 2, "a": 1}),
    "flat_list": (list[int], [2, 1]),
    "nested_dict": (dict[str, list[int]], NESTED),
    "nested_list": (list[dict[str, int]], [{"b": 2, "a": 1}]),
    "records": (list[Data], [Data(NESTED)]),
    "pair": (tuple[int, list[int]], (1, [2])),
    "optional": (list[int] | None, [2, 1]),
    **{
        kind.__name__: (kind, holding(kind, NESTED)) for kind in (Data, Attrs, Record, Named, Typed)
    },
}

REBUILDING = {
    "asdict": lambda it: dataclasses.asdict(holding(Data, it)),
    "astuple": lambda it: dataclasses.astuple(holding(Data, it)),
    "type": lambda it: type(it)(it) if isinstance(it, dict | list) else None,
    "empty": lambda it: type(it)(),
    "fromkeys": lambda it: it.fromkeys("ab"),
    "attrs.asdict": lambda it: attrs.asdict(holding(Attrs, it)),
    "attrs.astuple": lambda it: attrs.astuple(holding(Attrs, it)),
}
FUNCTIONS = {
    **REBUILDING,
    **{it.__name__: it for it in (repr, str, dict, list, tuple, sorted, deque, OrderedDict)},
    "copy": copy.copy,
    "deepcopy": copy.deepcopy,
    "method": lambda it: it.copy(),
    "union": lambda it: ({} | it, it | {}, {**it}),
    "sum": lambda it: (sum([it, it], []), it + it, it * 2, it[:]),  # noqa: RUF017 - as users do
    "views": lambda it: (list(it.values()), list(reversed(it.items())), it.keys() & {"a"}),
    "printed views": lambda it: repr((it.keys(), it.values(), it.items())),
    "wrappers": lambda it: dict(ChainMap(MappingProxyType(it))),
    "replace": dataclasses.replace,
    "evolve": attrs.evolve,
    "pickle": lambda it: pickle.loads(pickle.dumps(it)),  # noqa: S301 - our own data
    "json": json.dumps,
    "indented json": lambda it: json.dumps(it, indent=1, sort_keys=True, default=vars),
    "plist": plistlib.dumps,
    "urlencode": lambda it: urlencode(it, doseq=True),
    "msgspec.json": msgspec.json.encode,
    "msgspec.yaml": msgspec.yaml.encode,
    "to_builtins": msgspec.to_builtins,
    "structs.asdict": msgspec.structs.asdict,
    "msgpack": msgpack.packb,
    "pydantic": pydantic_core.to_json,
    "toml": lambda it: tomli_w.dumps({"it": it}),
    "pprint": lambda it: (pprint.pformat(it), pprint.pformat(it, width=5, sort_dicts=False)),
    # These look up the exact class of a value, so they need the copy that the manual advises.
    "reprlib": lambda it: reprlib.repr(copy.deepcopy(it)),
    "marshal": lambda it: marshal.dumps(copy.deepcopy(it), 0),
    "xmlrpc": lambda it: xmlrpc.client.dumps((copy.deepcopy(it),)),
    "yaml": lambda it: yaml.safe_dump(copy.deepcopy(it)),
}


class Converter(TypedStateMachine):
    runs_on_every_node = True

    @command
    def in_command(self, function: str, kind: str) -> str:
        return repr(FUNCTIONS[function](getattr(self, kind)))

    @query
    def in_query(self, function: str, kind: str) -> str:
        return repr(FUNCTIONS[function](getattr(self, kind)))


Machine = type(
    "Machine",
    (Converter,),
    {
        "__annotations__": {name: annotation for name, (annotation, _) in KINDS.items()},
        **{name: value for name, (_, value) in KINDS.items()},
    },
)


def ask(replica, call):
    return call.decode(replica.query(call.payload).value())


def plain_results(function):
    results = {}
    for kind, (_, value) in KINDS.items():
        with suppress(Exception):  # the function does not apply to this kind
            results[kind] = repr(FUNCTIONS[function](value))
    assert results
    return results


@pytest.mark.parametrize("function", FUNCTIONS)
def test_the_result_is_that_for_plain_values(function):
    instance = Machine()
    revised = replica_of(Machine)
    earlier = replica_of(Machine, objects=0)
    for kind, expected in plain_results(function).items():
        assert instance.in_command(function, kind) == expected
        assert run(revised, Machine.in_command.call(function, kind)) == expected
        assert ask(earlier, Machine.in_query.call(function, kind)) == expected


@pytest.mark.parametrize("objects", [0, 6])
@pytest.mark.parametrize("function", REBUILDING)
def test_a_command_that_failed_before_version_7_still_fails(function, objects):
    with pytest.raises(CommandError, match=r"^the state machine failed with TypeError$"):
        run(replica_of(Machine, objects), Machine.in_command.call(function, "nested_dict"))


@pytest.mark.parametrize("objects", [0, 6])
def test_pprint_keeps_its_result_in_a_command_before_version_7(objects):
    result = run(replica_of(Machine, objects), Machine.in_command.call("pprint", "flat_dict"))
    assert result == repr(("{'b': 2, 'a': 1}", "{'b': 2, 'a': 1}"))
