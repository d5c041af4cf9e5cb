"""The errors of the etcd API. Clients compare these texts literally, so never reword them."""

import logging
from enum import IntEnum

log = logging.getLogger("paxos_etcd")


class Code(IntEnum):
    """The gRPC status codes that this server uses."""

    OK = 0
    CANCELED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    NOT_FOUND = 5
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14


EMPTY_KEY = "etcdserver: key is not provided"
KEY_NOT_FOUND = "etcdserver: key not found"
VALUE_PROVIDED = "etcdserver: value is provided"
LEASE_PROVIDED = "etcdserver: lease is provided"
TOO_MANY_OPS = "etcdserver: too many operations in txn request"
DUPLICATE_KEY = "etcdserver: duplicate key given in txn request"
INVALID_SORT = "etcdserver: invalid sort option"
REQUEST_TOO_LARGE = "etcdserver: request is too large"
COMPACTED = "etcdserver: mvcc: required revision has been compacted"
FUTURE_REVISION = "etcdserver: mvcc: required revision is a future revision"
NO_SPACE = "etcdserver: mvcc: database space exceeded"
TOO_MANY_REQUESTS = "etcdserver: too many requests"
LEASE_NOT_FOUND = "etcdserver: requested lease not found"
LEASE_EXISTS = "etcdserver: lease already exists"
LEASE_TTL_TOO_LARGE = "etcdserver: too large lease TTL"
AUTH_NOT_ENABLED = "etcdserver: authentication is not enabled"
NO_LEADER = "etcdserver: no leader"
TIMED_OUT = "etcdserver: request timed out"
MEMBER_NOT_FOUND = "etcdserver: member not found"
PEER_URL_EXISTS = "etcdserver: Peer URLs already exists"
BAD_MEMBER_URLS = "etcdserver: given member URLs are invalid"
NOT_ENOUGH_STARTED = "etcdserver: re-configuration failed due to not enough started members"
UNHEALTHY = "etcdserver: unhealthy cluster"
NOT_LEARNER = "etcdserver: can only promote a learner member"
LEARNER_NOT_READY = "etcdserver: can only promote a learner member which is in sync with leader"
TOO_MANY_LEARNERS = "etcdserver: too many learner members in cluster"
NOT_FOR_LEARNER = "etcdserver: rpc not supported for learner"
NOT_LEADER = "etcdserver: not leader"
BAD_TRANSFEREE = "etcdserver: bad leader transferee"
TRANSFER_TIMED_OUT = "etcdserver: request timed out, leader transfer took too long"
SESSION_EXPIRED = "mutex: session is expired"

# These are not etcd's. The state machine returns them, so they are a stored format.
IMPORTING = "an import is in progress: wait for it, or run `paxos-etcd import` again"
NOT_EMPTY = "the cluster has been written to: import into a new one"
IMPORT_REPLACED = "another import has replaced this one"
IMPORT_INVALID = "malformed import: its revisions are out of order"
MEMBERS_CHANGED = "the members were changed concurrently: check them, and try again"

_CODES = {
    COMPACTED: Code.OUT_OF_RANGE,
    FUTURE_REVISION: Code.OUT_OF_RANGE,
    LEASE_TTL_TOO_LARGE: Code.OUT_OF_RANGE,
    NO_SPACE: Code.RESOURCE_EXHAUSTED,
    TOO_MANY_REQUESTS: Code.RESOURCE_EXHAUSTED,
    LEASE_NOT_FOUND: Code.NOT_FOUND,
    LEASE_EXISTS: Code.FAILED_PRECONDITION,
    AUTH_NOT_ENABLED: Code.FAILED_PRECONDITION,
    NO_LEADER: Code.UNAVAILABLE,
    TIMED_OUT: Code.UNAVAILABLE,
    SESSION_EXPIRED: Code.FAILED_PRECONDITION,
    MEMBER_NOT_FOUND: Code.NOT_FOUND,
    NOT_ENOUGH_STARTED: Code.UNKNOWN,
    TRANSFER_TIMED_OUT: Code.UNKNOWN,
    NOT_FOR_LEARNER: Code.UNAVAILABLE,
    UNHEALTHY: Code.UNAVAILABLE,
    PEER_URL_EXISTS: Code.FAILED_PRECONDITION,
    NOT_LEARNER: Code.FAILED_PRECONDITION,
    LEARNER_NOT_READY: Code.FAILED_PRECONDITION,
    TOO_MANY_LEARNERS: Code.FAILED_PRECONDITION,
    NOT_LEADER: Code.FAILED_PRECONDITION,
    BAD_TRANSFEREE: Code.FAILED_PRECONDITION,
    MEMBERS_CHANGED: Code.FAILED_PRECONDITION,
    IMPORTING: Code.UNAVAILABLE,
    NOT_EMPTY: Code.FAILED_PRECONDITION,
    IMPORT_REPLACED: Code.FAILED_PRECONDITION,
}


class EtcdError(Exception):
    """A request failed. Its text implies the code; unlisted texts are invalid arguments."""

    def __init__(self, text: str, code: Code | None = None) -> None:
        super().__init__(text)
        self.code = code or _CODES.get(text, Code.INVALID_ARGUMENT)


def unimplemented(what: str) -> EtcdError:
    """Return the error for a method or a feature that is left out."""
    return EtcdError(f"paxos-etcd does not implement {what:.100}", Code.UNIMPLEMENTED)


def as_etcd_error(error: Exception) -> EtcdError:
    """Return what a client is told about an exception. An unexpected one is logged."""
    if isinstance(error, EtcdError):
        return error
    log.error("a call failed", exc_info=error)
    return EtcdError("internal error: see the server's log", Code.INTERNAL)
