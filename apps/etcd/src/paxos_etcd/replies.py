"""Responses that are encoded while they are sent.

A range can be as large as the store. Its response only refers to the store's immutable records, and
they are encoded one page at a time. So a client that does not read holds a page, not a copy.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple

from paxos_etcd.mvcc import Record
from paxos_etcd.schema import key_value
from paxos_etcd.tasks import Pacer

PAGE_BYTES = 64 << 10
"""A page ends with the record that exceeds this."""

KEPT_BYTES = 16 << 10
"""How many encoded bytes of records a response may keep while it is being measured."""

LENGTH_DELIMITED = 2
"""The wire type of a nested message."""


@dataclass(frozen=True, slots=True)
class Records:
    """The content of a repeated `KeyValue` field."""

    records: list[Record]
    keys_only: bool = False

    def __len__(self) -> int:
        return len(self.records)

    def pages(self) -> Iterator[Records]:
        """Split the records into pages."""
        start = 0
        size = 0
        for end, record in enumerate(self.records, 1):
            size += record.size
            if size >= PAGE_BYTES or end == len(self.records):
                yield Records(self.records[start:end], self.keys_only)
                start = end
                size = 0

    def key_values(self) -> list[Any]:
        """Return the records as messages."""
        return [key_value(record, keys_only=self.keys_only) for record in self.records]


class Reply(NamedTuple):
    """A protobuf message, and the content of one more field of it."""

    message: Any
    field: str = ""
    content: Records | Reply | list[Reply] | None = None

    @classmethod
    def of(cls, response: Any) -> Reply:
        """Return a handler's response, which may be a plain message, as a `Reply`."""
        return response if isinstance(response, Reply) else cls(response)


@dataclass(slots=True)
class Page:
    """A part of a protobuf message that is not encoded yet. Encoded parts can be concatenated."""

    reply: Reply
    records: Records
    size: int = 0

    def __len__(self) -> int:
        return self.size

    def encode(self) -> bytes:
        """Return the bytes of this part."""
        message_class = self.reply.message.__class__
        fields = {self.reply.field: self.records.key_values()}
        message = message_class(**fields)
        data: bytes = message.SerializeToString()
        return data


class ProtobufEncoder:
    """Measures one response, because protobuf puts the length of a message before it."""

    def __init__(self, pacer: Pacer) -> None:
        self._pacer = pacer
        self._measured_bytes = 0

    async def segments(self, response: Any) -> list[bytes | Page]:
        """Return the parts of the encoded response, in order."""
        reply = Reply.of(response)
        segments: list[bytes | Page] = [reply.message.SerializeToString()]
        if isinstance(reply.content, Records):
            for records in reply.content.pages():
                if self._measured_bytes > KEPT_BYTES:
                    await self._pacer.bulk_step()
                segments.append(self._measure(Page(reply, records)))
        elif reply.content is not None:
            # Frame each nested message as protobuf does: a tag, a length, and its bytes.
            field_number = reply.message.DESCRIPTOR.fields_by_name[reply.field].number
            tag = _varint(field_number << 3 | LENGTH_DELIMITED)
            children = reply.content if isinstance(reply.content, list) else [reply.content]
            for child in children:
                nested = await self.segments(child)
                length = sum(len(segment) for segment in nested)
                segments.append(tag + _varint(length))
                segments += nested
        return segments

    def _measure(self, page: Page) -> bytes | Page:
        data = page.encode()
        page.size = len(data)
        self._measured_bytes += len(data)
        return data if self._measured_bytes <= KEPT_BYTES else page


def _varint(number: int) -> bytes:
    encoded = bytearray()
    while number >= 0x80:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    encoded.append(number)
    return bytes(encoded)
