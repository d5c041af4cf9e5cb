"""Copies a running etcd into a new cluster, through the JSON gateways of both.

Every read names a revision, so the copy is consistent even while clients write to the source.
"""

import base64
import http.client
import json
import secrets
import ssl
from bisect import bisect_left
from collections.abc import Generator, Iterator
from contextlib import closing, contextmanager
from itertools import chain
from typing import Any, NamedTuple

from paxos import FaultError
from paxos_etcd import errors
from paxos_etcd.urls import Url

TIMEOUT = 60.0
PAGE_KEYS = 200
BATCH_BYTES = 128 << 10
"""A batch ends before it exceeds this, unless it has only one item."""

ITEM_OVERHEAD = 100

FIRST_KEY = "AA=="
"""A zero byte in base64. As the end of a range, it means that there is no end."""

ALL_KEYS = {"key": FIRST_KEY, "range_end": FIRST_KEY}

TOO_LARGE = "received message larger than max"
"""Part of gRPC's error. The gateway of some releases of etcd 3.4 passes on at most 4 MiB."""

ADVICE = {
    "etcdserver: user name is empty": "paxos-etcd has no users or roles. If client certificates "
    "are enough for you, run `etcdctl auth disable` first",
    errors.COMPACTED: "it was compacted during the import. Import again, with a lower "
    "--keep-revisions",
    errors.NO_SPACE: "raise its --quota-bytes, or lower --keep-revisions, and import again",
    errors.REQUEST_TOO_LARGE: "raise its --max-request-bytes, and import again",
}


class GatewayError(FaultError):
    """A request to the source or to the target failed."""

    def __init__(self, url: Url, reason: str) -> None:
        advice = f": {ADVICE[reason]}" if reason in ADVICE else ""
        if TOO_LARGE in reason:
            advice = ": upgrade etcd to 3.4.23 or later, whose gateway has no such limit"
        super().__init__(f"{url}: {reason}{advice}")
        self.reason = reason


class Gateway:
    """A blocking client of a JSON gateway."""

    def __init__(self, url: Url, tls: ssl.SSLContext) -> None:
        self._url = url
        self._tls = tls
        self._connection = self._connect()

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()

    def call(self, path: str, **request: Any) -> Any:
        """Return the response of a method."""
        with self._post(self._connection, path, request) as response:
            return json.load(response)

    def watch(self, **request: Any) -> Generator[list[Any]]:
        """Yield the events of each response of a watch. Fragments are joined."""
        events: list[Any] = []
        with (
            closing(self._connect()) as connection,
            self._post(connection, "watch", {"create_request": request}) as response,
        ):
            for document in map(json.loads, response):
                if "error" in document:
                    raise GatewayError(self._url, document["error"]["message"])
                result = document["result"]
                if result.get("canceled"):
                    reason = result.get("cancel_reason", errors.COMPACTED)
                    raise GatewayError(self._url, reason)
                events += result.get("events", [])
                if not result.get("fragment"):
                    yield events
                    events = []
        raise GatewayError(self._url, "the watch ended early. Import again")

    def _connect(self) -> http.client.HTTPConnection:
        host = self._url.address.host
        port = self._url.address.port
        if self._url.has_tls:
            return http.client.HTTPSConnection(host, port, timeout=TIMEOUT, context=self._tls)
        return http.client.HTTPConnection(host, port, timeout=TIMEOUT)

    @contextmanager
    def _post(
        self, connection: http.client.HTTPConnection, path: str, request: object
    ) -> Generator[http.client.HTTPResponse]:
        try:
            connection.request("POST", f"/v3/{path}", json.dumps(request).encode())
            with connection.getresponse() as response:
                if response.status != 200:
                    raise GatewayError(self._url, _reason_of(response, path))
                yield response
        except (OSError, http.client.HTTPException, ValueError) as error:
            reason = f"{error}. Check the URL, the certificates, and that the node is running"
            raise GatewayError(self._url, reason) from error


def _reason_of(response: http.client.HTTPResponse, path: str) -> str:
    body = response.read()
    try:
        return str(json.loads(body)["message"])
    except ValueError, KeyError, TypeError:
        expected = "etcd 3.4 or later with --enable-grpc-gateway"
        if path.startswith("paxos/"):
            expected = "paxos-etcd"
        text = body[:200].decode(errors="replace").strip()
        return f"/v3/{path} returns {response.status} ({text}). Is this {expected}?"


class Summary(NamedTuple):
    """What was imported."""

    revision: int
    compacted: int
    keys: int
    leases: int
    missed: int
    """How many revisions were written to the source during the import, and were not copied."""


def import_store(source: Gateway, target: Gateway, keep_revisions: int) -> Summary:
    """Copy all keys and leases, and the history of the last `keep_revisions` revisions."""
    overview = source.call("kv/range", **ALL_KEYS, count_only=True)
    revision = int(overview["header"]["revision"])
    # With one revision of history, a client that resumes a watch at the last one misses nothing.
    oldest_wanted = revision - max(1, keep_revisions)
    oldest_copied = _oldest_readable(source, max(1, oldest_wanted), revision)
    metadata = {
        "ID": secrets.randbits(62) + 1,  # never 0, which means that no import is running
        "revision": revision,
        # A history that starts at revision 1 has never been compacted.
        "compact_revision": oldest_copied if oldest_copied > 1 else 0,
        "raft_term": overview["header"].get("raft_term", 0),
    }
    target.call("paxos/import", **metadata, is_first=True)
    leases = list(_leases(source))
    for batch in _batches(iter(leases)):
        target.call("paxos/import", **metadata, leases=batch)
    for batch in _batches(_records(source, oldest_copied, revision)):
        target.call("paxos/import", **metadata, kvs=batch)
    # This read is only for its header, which shows whether the source has been written to since.
    probe = source.call("kv/range", key=FIRST_KEY)
    latest_revision = int(probe["header"]["revision"])
    # This comes last, because a finished import cannot be repeated.
    target.call("paxos/import", **metadata, is_last=True)
    return Summary(
        revision=revision,
        compacted=oldest_copied,
        keys=int(overview.get("count", 0)),
        leases=len(leases),
        missed=latest_revision - revision,
    )


def _oldest_readable(source: Gateway, low: int, high: int) -> int:
    def is_readable(revision: int) -> bool:
        try:
            source.call("kv/range", key=FIRST_KEY, revision=revision)
        except GatewayError as error:
            if error.reason != errors.COMPACTED:
                raise
            return False
        return True

    return low + bisect_left(range(low, high), True, key=is_readable)


def _leases(source: Gateway) -> Iterator[dict[str, Any]]:
    for listed in source.call("lease/leases").get("leases", ()):
        lease = source.call("lease/timetolive", ID=listed["ID"])
        if "grantedTTL" in lease:  # otherwise, it has just ended
            yield {"ID": listed["ID"], "TTL": lease["grantedTTL"]}


def _records(source: Gateway, first: int, last: int) -> Iterator[Any]:
    """Return the keys that were not changed at revision `first`, and all changes from it on."""
    if first == last:
        # If the source is compacted here, a watch could wait forever for deletions that are gone.
        records = list(_keys_at(source, last))
        records.sort(key=lambda record: _revision_of(record) == last)  # the history comes last
        return iter(records)
    older = (record for record in _keys_at(source, first) if _revision_of(record) < first)
    return chain(older, _changes(source, first, last))


def _revision_of(record: dict[str, Any]) -> int:
    return int(record["mod_revision"])


def _keys_at(source: Gateway, revision: int) -> Iterator[Any]:
    request: dict[str, Any] = {**ALL_KEYS, "revision": revision, "limit": PAGE_KEYS}
    while True:
        try:
            page = source.call("kv/range", **request)
        except GatewayError as error:
            if TOO_LARGE not in error.reason or request["limit"] == 1:
                raise
            request["limit"] //= 2
            continue
        request["limit"] = min(PAGE_KEYS, request["limit"] + 1)  # later values may be smaller
        yield from page.get("kvs", ())
        if not page.get("more"):
            return
        last_key = base64.b64decode(page["kvs"][-1]["key"])
        request["key"] = base64.b64encode(last_key + b"\0").decode()


def _changes(source: Gateway, first: int, last: int) -> Iterator[Any]:
    """Yield the records of these revisions. A deletion is a record without a version."""
    with closing(source.watch(**ALL_KEYS, start_revision=first, fragment=True)) as watch:
        for events in watch:
            records = [event["kv"] for event in events]
            for record in records:
                if _revision_of(record) <= last:
                    yield record
            if records and _revision_of(records[-1]) >= last:
                return


def _batches(items: Iterator[Any]) -> Iterator[list[Any]]:
    batch: list[Any] = []
    size = 0
    for item in items:
        item_size = len(item.get("key", "")) + len(item.get("value", "")) + ITEM_OVERHEAD
        if batch and size + item_size > BATCH_BYTES:
            yield batch
            batch = []
            size = 0
        batch.append(item)
        size += item_size
    if batch:
        yield batch
