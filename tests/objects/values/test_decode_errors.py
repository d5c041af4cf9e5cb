"""What a `DecodeError` says about a stored value, and how it reaches `on_error`."""

from __future__ import annotations

import pytest
from msgspec import ValidationError, msgpack

from objects.local import in_virtual_time
from paxos import MisuseError
from paxos.objects import DecodeError
from paxos.objects._values.decoding import decode_item, decode_key, decode_value, readable, report
from paxos.objects._values.stored_coder import StoredCoder

INTEGERS = StoredCoder(int)
TEA = msgpack.encode("tea")
REASON = "cannot decode a int written with a different definition: Expected `int`, got `str`"


@pytest.mark.parametrize(
    ("decode", "key", "text"),
    [
        (
            lambda: decode_value("stock", 7, INTEGERS, TEA),
            7,
            f"'stock', key 7: {REASON}. Upgrade this client, or overwrite the key",
        ),
        (lambda: decode_key("stock", INTEGERS, TEA), "tea", f"'stock', key 'tea': {REASON}"),
        (lambda: decode_item("stock", INTEGERS, TEA), None, f"'stock', an item: {REASON}"),
    ],
    ids=["value", "key", "item"],
)
def test_an_error_has_the_object_the_key_the_data_and_the_cause(decode, key, text):
    with pytest.raises(DecodeError) as caught:
        decode()
    error = caught.value
    assert (str(error), error.name, error.key, error.data) == (text, "stock", key, TEA)
    assert isinstance(error.__cause__, ValidationError)


@pytest.mark.parametrize("data", [b"\x81\x80\x01", b"\xc1"], ids=["a map as a key", "invalid"])
def test_a_key_that_has_no_plain_form_is_reported_as_bytes(data):
    with pytest.raises(DecodeError) as caught:
        decode_key("stock", INTEGERS, data)
    assert caught.value.key == data


def test_an_unhashable_key_is_refused_only_where_it_is_hashed():
    lists, data = StoredCoder(list[int]), msgpack.encode([1])
    assert decode_key("stock", lists, data) == [1]
    with pytest.raises(
        DecodeError, match=r"\[1\]: this list cannot be a dict key .*unhashable.*frozen"
    ):
        decode_key("stock", lists, data, is_hashed=True)


def test_an_error_without_a_handler_suggests_one():
    error = DecodeError("unreadable")
    with pytest.raises(DecodeError) as caught:
        report(error, None)
    assert caught.value is error
    assert "pass `on_error`" in error.__notes__[0]


def test_an_async_handler_is_refused():
    async def on_error(_):
        pass

    error = DecodeError("unreadable")
    with pytest.raises(MisuseError, match="define it without `async`") as caught:
        report(error, on_error)
    assert caught.value.__cause__ is error


@in_virtual_time
async def test_a_watch_continues_after_an_error_and_closes_its_source():
    error, errors = DecodeError("unreadable"), []

    async def source():
        for change in (error, "first", "second"):
            yield change

    changes = source()
    watch = readable(changes, errors.append)
    assert await anext(watch) == "first"
    await watch.aclose()
    assert await anext(changes, "closed") == "closed"
    assert errors == [error]
