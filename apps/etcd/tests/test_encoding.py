"""JSON and protobuf, without I/O."""

import asyncio
import json
import random

import pytest
from google.protobuf import json_format

from paxos.runtime import WorkBudget
from paxos_etcd.errors import EtcdError
from paxos_etcd.json_mapping import parse, pieces
from paxos_etcd.mvcc import Record
from paxos_etcd.replies import ProtobufEncoder, Records, Reply
from paxos_etcd.schema import SCHEMA, messages
from paxos_etcd.tasks import Pacer

INVALID = {
    "bytes": ["YQ", "YQ=", "YWJj====", "-_-_", "YQ==YQ==", "Y Q==", "10.0.0.25:5432", "é", 5, {}],
    "int64": [2.0**53, 1.5, "1.5", "1e999", "", "1_0", "0x1", True, 1 << 63, "\u0661", []],
    "uint64": [-1, 1 << 64, -1.0, "one"],
    "bool": ["true", 1, 0, ""],
    "string": [1, True, "\ud800"],
    "enum": ["ascend", "MISSPELLED", 1.5, True, 1 << 40, []],
    "message": ["", 1, [], False],
}
"""etcd refuses all of these, too."""


@pytest.mark.parametrize("name", [name for name in SCHEMA if name.endswith("Request")])
def test_every_field_refuses_a_value_that_is_not_of_its_type(name):
    for field in SCHEMA[name].values():
        kind = "enum" if field.choices else "message" if field.kind in SCHEMA else field.kind
        values = INVALID[kind]
        if field.is_repeated:
            values = [{}, "", [None], *([value] for value in values)]
        for value in values:
            with pytest.raises(EtcdError, match="malformed request"):
                parse(getattr(messages, name), json.dumps({field.name: value}).encode())


@pytest.mark.parametrize(
    ("document", "expected"),
    [
        ('{"value": "Y\\nQ=="}', {"value": b"a"}),
        ('{"value": "+/+/", "lease": "-7"}', {"value": b"\xfb\xff\xbf", "lease": -7}),
        ('{"value": null, "unknown": [1]}', {}),
        ('{"prevKv": true}', {"prev_kv": True}),
        ("", {}),
    ],
)
def test_the_parser_accepts_the_same_json_as_etcd(document, expected):
    assert parse(messages.PutRequest, document.encode()) == [messages.PutRequest(**expected)]


@pytest.mark.parametrize("one", ["1.0", "1e0", "10E-1", '"1"', '"1.0"', '"1e0"', '"+1"', '"01"'])
def test_every_integer_and_enum_field_takes_any_spelling_of_a_whole_number(one):
    for name, fields in SCHEMA.items():
        for field in fields.values():
            if field.choices or field.kind.endswith("int64"):
                written, expected = (f"[{one}]", [1]) if field.is_repeated else (one, 1)
                (parsed,) = parse(getattr(messages, name), f'{{"{field.name}":{written}}}'.encode())
                assert getattr(parsed, field.name) == expected


def test_nan_is_refused_even_in_an_unknown_field():
    with pytest.raises(EtcdError):
        parse(messages.PutRequest, b'{"unknown": NaN}')


def random_message(rng, name, depth=3):
    def value(field):
        if field.kind in SCHEMA:
            return random_message(rng, field.kind, depth - 1)
        if field.choices:
            return rng.choice(field.choices)
        simple = {"bytes": rng.randbytes(rng.randrange(5)), "bool": True, "string": 'é"'}
        return simple.get(field.kind, rng.randrange(1 << 63))

    fields = {}
    for field in SCHEMA[name].values():
        if depth and rng.random() < 0.7:
            count = rng.choice([0, 2, 150 if depth == 3 else 1])
            fields[field.name] = (
                [value(field) for _ in range(count)] if field.is_repeated else value(field)
            )
    return getattr(messages, name)(**fields)


def reference_json(message):
    return json_format.MessageToDict(message, preserving_proto_field_name=True)


@pytest.mark.parametrize("name", SCHEMA)
def test_json_matches_the_mapping_of_protobuf(name):
    for seed in range(3):
        message = random_message(random.Random(seed), name)
        encoded = b"".join(pieces(message))
        assert json.loads(encoded) == reference_json(message), seed
        assert parse(type(message), encoded) == [message], seed


@pytest.mark.parametrize("sizes", [[], [0], [1], [3, 0, 1000], [1000, 1000]], ids=str)
def test_a_paged_reply_encodes_the_same_as_the_whole_message(sizes):
    whole = messages.TxnResponse(succeeded=True)
    children = []
    for size in sizes:
        records = Records([Record(n, 0, b"k%d" % n, n, 1, bytes(n)) for n in range(1, size + 1)])
        whole.responses.add(response_range={"count": size, "kvs": records.key_values()})
        inner = Reply(messages.RangeResponse(count=size), "kvs", records)
        children.append(Reply(messages.ResponseOp(), "response_range", inner))
    reply = Reply(messages.TxnResponse(succeeded=True), "responses", children)

    async def encode():
        segments = await ProtobufEncoder(Pacer(WorkBudget())).segments(reply)
        return b"".join(it if isinstance(it, bytes) else it.encode() for it in segments)

    assert messages.TxnResponse.FromString(asyncio.run(encode())) == whole
    assert json.loads(b"".join(pieces(reply))) == reference_json(whole)
