"""Reports stored values that cannot be decoded, with their object and key."""

from collections.abc import AsyncGenerator, Callable
from contextlib import aclosing
from inspect import iscoroutine
from typing import TypeAlias

from msgspec import msgpack

from paxos.codec._decision import UNREADABLE
from paxos.errors import MisuseError
from paxos.objects._values.stored_coder import StoredCoder, UndeclaredChangeError


class DecodeError(MisuseError):
    """A stored key, value or item does not fit this client's definition of its type.

    Usually, a different release of your application wrote it.

    Attributes:
        name: The name of the object.
        key: The key of a dict, or the item of a set. If that is what does not fit, it is decoded
            without its type. None for a queue.
        data: What does not fit, as MessagePack.
    """

    def __init__(self, message: str, name: str = "", key: object = None, data: bytes = b"") -> None:
        super().__init__(message)
        self.name = name
        self.key = key
        self.data = data


OnError: TypeAlias = Callable[[DecodeError], object] | None


def decode_value[T](name: str, key: object, coder: StoredCoder[T], data: bytes) -> T:
    """Decode the value of a dict's key."""
    try:
        return coder.decode(data)
    except MisuseError as error:
        message = f"{name!r}, key {key!r:.200}: {error}"
        if not isinstance(error, UndeclaredChangeError):
            message += ". Upgrade this client, or overwrite the key"
        raise DecodeError(message, name, key, data) from error.__cause__


def decode_key[T](name: str, coder: StoredCoder[T], data: bytes, *, is_hashed: bool = False) -> T:
    """Decode a dict's key. If it `is_hashed`, check that it can be."""
    try:
        return coder.decode_key(data) if is_hashed else coder.decode(data)
    except MisuseError as error:
        key = _without_type(data)
        message = f"{name!r}, key {key!r:.200}: {error}"
        raise DecodeError(message, name, key, data) from error.__cause__


def decode_member[T](
    name: str, coder: StoredCoder[T], data: bytes, *, is_hashed: bool = False
) -> T:
    """Like `decode_key`, for an item of a set."""
    try:
        return coder.decode_key(data) if is_hashed else coder.decode(data)
    except MisuseError as error:
        message = f"{name!r}, an item: {error}"  # its contents may be secret
        raise DecodeError(message, name, _without_type(data), data) from error.__cause__


def decode_item[T](name: str, coder: StoredCoder[T], data: bytes) -> T:
    """Decode an item of a queue."""
    try:
        return coder.decode(data)
    except MisuseError as error:
        message = f"{name!r}, an item: {error}"  # its contents may be secret
        raise DecodeError(message, name, None, data) from error.__cause__


def report(error: DecodeError, on_error: OnError) -> None:
    """Pass an error to `on_error`, or raise it if there is no such function."""
    if on_error is None:
        error.add_note("To get the other entries, pass `on_error` to `copy` or `watch`.")
        raise error
    result = on_error(error)
    if iscoroutine(result):
        result.close()
        raise MisuseError("`on_error` is not awaited: define it without `async`") from error


async def readable[T](
    changes: AsyncGenerator[T | DecodeError], on_error: OnError
) -> AsyncGenerator[T]:
    """Yield the changes that were decoded, and report the others."""
    async with aclosing(changes):
        async for change in changes:
            if isinstance(change, DecodeError):
                report(change, on_error)
            else:
                yield change


def _without_type(data: bytes) -> object:
    try:
        return msgpack.decode(data)
    except (TypeError, *UNREADABLE):  # for example, a dict with composites as keys
        return data
