"""Thread-safe wrappers for the msgspec calls that analyze a type.

msgspec caches its description of a class before it has filled in the fields, and runs Python code
in between. A second thread that decodes with the half-built description crashes the process. A
finished decoder is safe to share.

`tools/check_source.py` rejects code that bypasses this module.
"""

from typing import Any, overload

import msgspec
import msgspec.inspect

from paxos._forks import decoder_lock


@overload
def msgpack_decoder[T](annotation: type[T], **options: Any) -> msgspec.msgpack.Decoder[T]: ...
@overload
def msgpack_decoder(annotation: Any, **options: Any) -> msgspec.msgpack.Decoder[Any]: ...
def msgpack_decoder(annotation: Any, **options: Any) -> msgspec.msgpack.Decoder[Any]:
    """A thread-safe `msgspec.msgpack.Decoder(...)`."""
    with decoder_lock:
        return msgspec.msgpack.Decoder(annotation, **options)


@overload
def json_decoder[T](annotation: type[T], **options: Any) -> msgspec.json.Decoder[T]: ...
@overload
def json_decoder(annotation: Any, **options: Any) -> msgspec.json.Decoder[Any]: ...
def json_decoder(annotation: Any, **options: Any) -> msgspec.json.Decoder[Any]:
    """A thread-safe `msgspec.json.Decoder(...)`."""
    with decoder_lock:
        return msgspec.json.Decoder(annotation, **options)


def type_info(annotation: Any) -> msgspec.inspect.Type:
    """A thread-safe `msgspec.inspect.type_info`."""
    with decoder_lock:
        return msgspec.inspect.type_info(annotation)


def convert[T](value: object, annotation: type[T]) -> T:
    """A thread-safe `msgspec.convert`."""
    with decoder_lock:
        return msgspec.convert(value, annotation)


def decode_toml[T](data: bytes | str, annotation: type[T]) -> T:
    """A thread-safe `msgspec.toml.decode`."""
    with decoder_lock:
        return msgspec.toml.decode(data, type=annotation)
