"""Key-value requests: validation, translation into commands, and building the responses.

Replicas only apply the writes of a transaction. The node that serves the request then reads ranges
and previous values from its own history, at the position of each operation. So the work of a large
read is done on one node, in steps, and never passes through the log.
"""

from collections.abc import Iterable, Iterator
from operator import attrgetter
from typing import Any

from paxos_etcd import errors
from paxos_etcd.commands import (
    Compare,
    Delete,
    Get,
    Operation,
    Operator,
    Put,
    Result,
    Target,
    Txn,
)
from paxos_etcd.errors import EtcdError
from paxos_etcd.mvcc import KeyRange, KeySpace, Position, Record, after
from paxos_etcd.replies import Records, Reply
from paxos_etcd.schema import key_value, messages
from paxos_etcd.tasks import Pacer

MAX_TOTAL_OPERATIONS = 2048
"""In a whole request. It bounds the work of validation, and the size of the `Result`."""

SCAN_STEP = 1000
"""How many keys a read visits in one step."""

SORT_FIELDS = ("key", "version", "create_revision", "mod_revision", "value")
COMPARED_FIELDS = ("version", "create_revision", "mod_revision", "version", "lease")
DESCEND = 2


def to_command(request: Any, max_operations: int) -> Txn:
    """Validate a `TxnRequest`, and return its command."""
    pending = [request]
    total = 0
    while pending:
        txn = pending.pop()
        total += len(txn.compare) + len(txn.success) + len(txn.failure)
        if total > MAX_TOTAL_OPERATIONS:
            raise EtcdError(errors.TOO_MANY_OPS)
        operations = [*txn.success, *txn.failure]
        nested = [op.request_txn for op in operations if op.HasField("request_txn")]
        pending.extend(nested)
    return _to_txn(request, max_operations)


def _to_txn(request: Any, budget: int) -> Txn:
    budget -= max(len(request.compare), len(request.success), len(request.failure))
    if budget < 0:
        raise EtcdError(errors.TOO_MANY_OPS)
    txn = Txn(
        compare=tuple(_to_compare(compare) for compare in request.compare),
        success=_to_branch(request.success, budget),
        failure=_to_branch(request.failure, budget),
    )
    _check_duplicates(txn.success)
    _check_duplicates(txn.failure)
    return txn


def _to_branch(ops: Iterable[Any], budget: int) -> tuple[Operation, ...]:
    return tuple(_to_operation(_unwrap(op), budget) for op in ops)


def writes(operation: Operation) -> Iterator[Put | Delete]:
    """Yield the writes in all branches of an operation."""
    if isinstance(operation, Txn):
        for inner in operation.success + operation.failure:
            yield from writes(inner)
    elif not isinstance(operation, Get):
        yield operation


def reads(request: Any) -> list[Any]:
    """Return the requests in all branches of a `TxnRequest` whose responses hold records."""
    found: list[Any] = []
    for op in [*request.success, *request.failure]:
        inner = _unwrap(op)
        if isinstance(inner, messages.TxnRequest):
            found += reads(inner)
        elif returns_records(inner):
            found.append(inner)
    return found


def returns_records(request: Any) -> bool:
    """Return whether the response to a range, a put or a delete holds records."""
    return isinstance(request, messages.RangeRequest) or request.prev_kv


def _unwrap(op: Any) -> Any:
    """Return the request inside a `RequestOp`."""
    fields = op.ListFields()
    if len(fields) != 1:
        raise EtcdError(errors.KEY_NOT_FOUND)  # as etcd does
    _descriptor, request = fields[0]
    return request


def _to_compare(compare: Any) -> Compare:
    if not compare.key:
        raise EtcdError(errors.EMPTY_KEY)
    try:
        target = Target(compare.target)
        operator = Operator(compare.result)
    except ValueError as error:
        raise EtcdError(f"invalid comparison: {error}") from error
    number = getattr(compare, COMPARED_FIELDS[target])
    return Compare(compare.key, compare.range_end, target, operator, number, compare.value)


def _to_operation(request: Any, budget: int) -> Operation:
    if isinstance(request, messages.TxnRequest):
        return _to_txn(request, budget)
    return to_single_operation(request)


def to_single_operation(request: Any) -> Get | Put | Delete:
    """Validate a range, a put or a delete, and return its operation."""
    if not request.key:
        raise EtcdError(errors.EMPTY_KEY)
    if isinstance(request, messages.DeleteRangeRequest):
        return Delete(request.key, request.range_end)
    if isinstance(request, messages.RangeRequest):
        is_order_known = 0 <= request.sort_order <= DESCEND
        is_target_known = 0 <= request.sort_target < len(SORT_FIELDS)
        if not is_order_known or not is_target_known:
            raise EtcdError(errors.INVALID_SORT)
        return Get(request.revision)
    if request.ignore_value and request.value:
        raise EtcdError(errors.VALUE_PROVIDED)
    if request.ignore_lease and request.lease:
        raise EtcdError(errors.LEASE_PROVIDED)
    return Put(
        request.key, request.value, request.lease, request.ignore_value, request.ignore_lease
    )


def _check_duplicates(branch: tuple[Operation, ...]) -> None:
    """Refuse a branch in which one operation may put a key that another puts or deletes."""
    # Writes with the same index belong to one nested transaction, and are not compared here.
    put_indexes: dict[bytes, int] = {}
    deletes: list[tuple[KeyRange, int]] = []
    for index, operation in enumerate(branch):
        for write in writes(operation):
            if isinstance(write, Delete):
                keys = KeyRange.of(write.key, write.range_end)
                deletes.append((keys, index))
            elif write.key not in put_indexes:
                put_indexes[write.key] = index
            elif put_indexes[write.key] != index:
                raise EtcdError(errors.DUPLICATE_KEY)
    for keys, delete_index in deletes:
        for key, put_index in put_indexes.items():
            if keys.covers(key) and put_index != delete_index:
                raise EtcdError(errors.DUPLICATE_KEY)


class Responder:
    """Builds the response to a transaction from its result and the local history."""

    def __init__(self, keys: KeySpace, result: Result, pacer: Pacer) -> None:
        """`keys` must contain the result's revision if the transaction has any `reads`."""
        self._keys = keys
        self._result = result
        self._pacer = pacer
        self._branches = iter(result.branches)
        self._steps = enumerate(result.steps)

    async def txn(self, request: Any) -> Reply:
        """Return the response to a `TxnRequest`."""
        response = messages.TxnResponse(succeeded=next(self._branches))
        response.header.SetInParent()
        responses: list[Reply] = []
        branch = request.success if response.succeeded else request.failure
        for op in branch:
            ((field, inner),) = op.ListFields()
            await self._pacer.step()
            reply = await self.operation(inner)
            name = field.name.replace("request", "response")
            responses.append(Reply(messages.ResponseOp(), name, reply))
        return Reply(response, "responses", responses)

    async def operation(self, request: Any) -> Reply:
        """Return the response to the next operation of the transaction."""
        if isinstance(request, messages.TxnRequest):
            return await self.txn(request)
        index, step = next(self._steps)
        revision = self._result.revision
        # Read the store as it was just before this operation.
        at = (revision, index) if self._result.changed else after(revision)
        if isinstance(request, messages.RangeRequest):
            if request.revision > 0:
                at = after(request.revision)
            reply = await self._range(request, at)
        elif isinstance(request, messages.PutRequest):
            reply = Reply(messages.PutResponse())
            if request.prev_kv:
                for record in await self._scan(KeyRange.of(request.key, range_end=b""), at):
                    reply.message.prev_kv.CopyFrom(key_value(record))
        else:
            reply = Reply(messages.DeleteRangeResponse(deleted=step.deleted))
            if request.prev_kv:
                records = await self._scan(KeyRange.of(request.key, request.range_end), at)
                reply = Reply(reply.message, "prev_kvs", Records(records))
        reply.message.header.revision = step.revision
        return reply

    async def _range(self, request: Any, at: Position) -> Reply:
        records = await self._scan(KeyRange.of(request.key, request.range_end), at)
        response = messages.RangeResponse(count=len(records))
        if request.count_only:
            return Reply(response)
        if request.min_mod_revision or request.max_mod_revision:
            records = _between(records, "mod_revision", request)
        if request.min_create_revision or request.max_create_revision:
            records = _between(records, "create_revision", request)
        # The scan is already in the default order: by key (target 0), ascending.
        if request.sort_target or request.sort_order == DESCEND:
            order = attrgetter(SORT_FIELDS[int(request.sort_target)])
            records.sort(key=order, reverse=request.sort_order == DESCEND)
        if 0 < request.limit < len(records):
            response.more = True
            del records[request.limit :]
        return Reply(response, "kvs", Records(records, request.keys_only))

    async def _scan(self, keys: KeyRange, at: Position) -> list[Record]:
        records: list[Record] = []
        revision, _ = at
        pages = self._keys.scan(keys, at, SCAN_STEP)
        for page_number, page in enumerate(pages):
            if revision <= self._keys.oldest:
                # A write has taken effect by now, so it must not look like a refusal.
                raise EtcdError(errors.TIMED_OUT if self._result.changed else errors.COMPACTED)
            records += page
            if page_number > 0:
                await self._pacer.bulk_step()
        return records


def _between(records: list[Record], field: str, request: Any) -> list[Record]:
    low = getattr(request, f"min_{field}")
    high = getattr(request, f"max_{field}") or 1 << 63
    return [record for record in records if low <= getattr(record, field) <= high]
