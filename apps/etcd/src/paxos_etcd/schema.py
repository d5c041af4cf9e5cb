"""The protobuf messages of the etcd v3 API, built at import time from one table.

The `protobuf` package provides the binary encoding, and `json_mapping` the JSON. The messages have
a descriptor pool of their own, so they cannot clash with a client library's.
"""

import re
from types import SimpleNamespace
from typing import Any, NamedTuple

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

from paxos_etcd.mvcc import Record

PACKAGE = "etcdserverpb"

FIELDS = {
    "ResponseHeader": "1 uint64 cluster_id, 2 uint64 member_id, 3 int64 revision, "
    "4 uint64 raft_term",
    "KeyValue": "1 bytes key, 2 int64 create_revision, 3 int64 mod_revision, 4 int64 version, "
    "5 bytes value, 6 int64 lease",
    "RangeRequest": "1 bytes key, 2 bytes range_end, 3 int64 limit, 4 int64 revision, "
    "5 NONE|ASCEND|DESCEND sort_order, 6 KEY|VERSION|CREATE|MOD|VALUE sort_target, "
    "7 bool serializable, 8 bool keys_only, 9 bool count_only, 10 int64 min_mod_revision, "
    "11 int64 max_mod_revision, 12 int64 min_create_revision, 13 int64 max_create_revision",
    "RangeResponse": "1 ResponseHeader header, 2 KeyValue[] kvs, 3 bool more, 4 int64 count",
    "PutRequest": "1 bytes key, 2 bytes value, 3 int64 lease, 4 bool prev_kv, "
    "5 bool ignore_value, 6 bool ignore_lease",
    "PutResponse": "1 ResponseHeader header, 2 KeyValue prev_kv",
    "DeleteRangeRequest": "1 bytes key, 2 bytes range_end, 3 bool prev_kv",
    "DeleteRangeResponse": "1 ResponseHeader header, 2 int64 deleted, 3 KeyValue[] prev_kvs",
    "Compare": "1 EQUAL|GREATER|LESS|NOT_EQUAL result, 2 VERSION|CREATE|MOD|VALUE|LEASE target, "
    "3 bytes key, 4 int64 version, 5 int64 create_revision, 6 int64 mod_revision, "
    "7 bytes value, 8 int64 lease, 64 bytes range_end",
    "RequestOp": "1 RangeRequest request_range, 2 PutRequest request_put, "
    "3 DeleteRangeRequest request_delete_range, 4 TxnRequest request_txn",
    "ResponseOp": "1 RangeResponse response_range, 2 PutResponse response_put, "
    "3 DeleteRangeResponse response_delete_range, 4 TxnResponse response_txn",
    "TxnRequest": "1 Compare[] compare, 2 RequestOp[] success, 3 RequestOp[] failure",
    "TxnResponse": "1 ResponseHeader header, 2 bool succeeded, 3 ResponseOp[] responses",
    "CompactionRequest": "1 int64 revision, 2 bool physical",
    "HeaderResponse": "1 ResponseHeader header",
    "WatchRequest": "1 WatchCreateRequest create_request, 2 WatchCancelRequest cancel_request, "
    "3 Empty progress_request",
    "WatchCreateRequest": "1 bytes key, 2 bytes range_end, 3 int64 start_revision, "
    "4 bool progress_notify, 5 NOPUT|NODELETE[] filters, 6 bool prev_kv, 7 int64 watch_id",
    "WatchCancelRequest": "1 int64 watch_id",
    "WatchResponse": "1 ResponseHeader header, 2 int64 watch_id, 3 bool created, 4 bool canceled, "
    "5 int64 compact_revision, 6 string cancel_reason, 11 Event[] events",
    "Event": "1 PUT|DELETE type, 2 KeyValue kv, 3 KeyValue prev_kv",
    "LeaseGrantRequest": "1 int64 TTL, 2 int64 ID",
    "LeaseID": "1 int64 ID",
    "LeaseResponse": "1 ResponseHeader header, 2 int64 ID, 3 int64 TTL, 4 int64 grantedTTL, "
    "5 bytes[] keys",
    "LeaseTimeToLiveRequest": "1 int64 ID, 2 bool keys",
    "LeaseLeasesResponse": "1 ResponseHeader header, 2 LeaseID[] leases",
    "Member": "1 uint64 ID, 2 string name, 3 string[] peerURLs, 4 string[] clientURLs, "
    "5 bool isLearner",
    "MemberAddRequest": "1 string[] peerURLs, 2 bool isLearner",
    "MemberAddResponse": "1 ResponseHeader header, 2 Member member, 3 Member[] members",
    "MemberRequest": "1 uint64 ID, 2 string[] peerURLs",
    "MoveLeaderRequest": "1 uint64 targetID",
    "MemberListRequest": "1 bool linearizable",
    "MemberListResponse": "1 ResponseHeader header, 2 Member[] members",
    "StatusResponse": "1 ResponseHeader header, 2 string version, 3 int64 dbSize, "
    "4 uint64 leader, 5 uint64 raftIndex, 6 uint64 raftTerm, 7 uint64 raftAppliedIndex, "
    "8 string[] errors, 9 int64 dbSizeInUse, 10 bool isLearner",
    "AlarmRequest": "1 GET|ACTIVATE|DEACTIVATE action, 2 uint64 memberID, "
    "3 NONE|NOSPACE|CORRUPT alarm",
    "AlarmMember": "1 uint64 memberID, 2 NONE|NOSPACE|CORRUPT alarm",
    "AlarmResponse": "1 ResponseHeader header, 2 AlarmMember[] alarms",
    "SnapshotResponse": "1 ResponseHeader header, 2 uint64 remaining_bytes, 3 bytes blob",
    "AuthStatusResponse": "1 ResponseHeader header, 2 bool enabled, 3 uint64 authRevision",
    "LockRequest": "1 bytes name, 2 int64 lease",
    "LockResponse": "1 ResponseHeader header, 2 bytes key",
    "UnlockRequest": "1 bytes key",
    "HealthCheckRequest": "1 string service",
    "HealthCheckResponse": "1 UNKNOWN|SERVING|NOT_SERVING|SERVICE_UNKNOWN status",
    "ImportRequest": "1 int64 ID, 2 bool is_first, 3 bool is_last, 4 int64 revision, "
    "5 int64 compact_revision, 6 uint64 raft_term, 7 LeaseGrantRequest[] leases, 8 KeyValue[] kvs",
    "Empty": "",
}
"""For each message: number, type and name of its fields. `[]` repeats, and `A|B` is an enum.

Message names are never sent, so messages with compatible fields share one entry.
"""


class Field(NamedTuple):
    """A field of a message."""

    number: int
    name: str
    camel_name: str
    kind: str
    is_repeated: bool
    choices: tuple[str, ...]
    """The values of an enum, in the order of their numbers."""


def _parse(text: str) -> dict[str, Field]:
    fields: dict[str, Field] = {}
    for number, kind, brackets, name in re.findall(r"(\d+) ([\w|]+)(\[\])? (\w+)", text):
        camel_name = re.sub(r"_(.)", lambda found: found[1].upper(), name)
        choices = tuple(kind.split("|")) if "|" in kind else ()
        fields[name] = Field(int(number), name, camel_name, kind, bool(brackets), choices)
    return fields


SCHEMA = {name: _parse(text) for name, text in FIELDS.items()}
"""For each message, its fields by name."""


def _add_field(message: Any, field: Field) -> None:
    label = "LABEL_REPEATED" if field.is_repeated else "LABEL_OPTIONAL"
    added = message.field.add(name=field.name, number=field.number, label=label)
    if field.choices:
        values = [{"name": value, "number": index} for index, value in enumerate(field.choices)]
        enum = message.enum_type.add(name=f"{field.name.title()}Enum", value=values)
        added.type = "TYPE_ENUM"
        added.type_name = f".{PACKAGE}.{message.name}.{enum.name}"
    elif field.kind in FIELDS:
        added.type = "TYPE_MESSAGE"
        added.type_name = f".{PACKAGE}.{field.kind}"
    else:
        added.type = f"TYPE_{field.kind.upper()}"


def _build() -> Any:
    file = descriptor_pb2.FileDescriptorProto(name="etcd.proto", package=PACKAGE, syntax="proto3")
    for name, fields in SCHEMA.items():
        message = file.message_type.add(name=name)
        for field in fields.values():
            _add_field(message, field)
    classes = message_factory.GetMessages([file], descriptor_pool.DescriptorPool())
    return SimpleNamespace(**{name: classes[f"{PACKAGE}.{name}"] for name in FIELDS})


messages: Any = _build()
"""The message classes, as in `messages.PutRequest`."""


def key_value(record: Record, *, keys_only: bool = False) -> Any:
    """Return a record as a `KeyValue`."""
    return messages.KeyValue(
        key=record.key,
        create_revision=record.create_revision,
        mod_revision=record.mod_revision,
        version=record.version,
        value=b"" if keys_only else record.value,
        lease=record.lease,
    )
