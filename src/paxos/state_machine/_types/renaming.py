"""Calls and results use the stored names of fields, so a rename changes nothing on the wire."""

from functools import lru_cache
from typing import Any

from msgspec import msgpack

from paxos.state_machine._types.layouts import Layout, LayoutBuilder


class Renaming:
    """Converts the encoded values of a type in which `StoredAs` renames a field."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout

    def to_stored(self, data: bytes) -> bytes:
        """Replace the names of attributes with the stored ones."""
        return self._layout.renamed(data, is_stored=False)

    def from_stored(self, data: bytes) -> bytes:
        """Do the reverse, unless the data is from a classic class, which ignores `StoredAs`."""
        layout = self._layout
        try:
            if any(layout.differences(data)) and not any(layout.differences(data, is_stored=False)):
                return data
            return layout.renamed(data, is_stored=True)
        except IndexError:  # the decoder reports malformed data
            return data


@lru_cache(maxsize=1024)
def renaming_for(decoder: msgpack.Decoder[Any]) -> Renaming | None:
    """Return None if the type renames nothing. Raises `TypeError` for conflicting names."""
    builder = LayoutBuilder()
    layout = builder.of_hint(decoder.type)
    return Renaming(layout) if any(record.renames for record in builder.records) else None
