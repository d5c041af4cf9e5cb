"""The errors of the etcd API. Clients compare these texts literally, so never reword them."""

from enum import IntEnum


class Code(IntEnum):
    """The gRPC status codes that this server uses."""

    OK = 0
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
}


class EtcdError(Exception):
    """A request failed. Its text implies the code; unlisted texts are invalid arguments."""

    def __init__(self, text: str, code: Code | None = None) -> None:
        super().__init__(text)
        self.code = code or _CODES.get(text, Code.INVALID_ARGUMENT)
