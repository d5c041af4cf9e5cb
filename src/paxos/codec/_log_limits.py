"""The size limits of a log's messages. Clients need them, but not the codec itself."""

from typing import Final

from paxos.codec._decision import MAX_VALUE_BYTES

MAX_ENTRY_BYTES: Final = MAX_VALUE_BYTES
"""The maximum total size of an entry's commands. A vote is sent in one message."""

MAX_MESSAGE_BYTES: Final = 4 << 20
"""The maximum size of an encoded envelope: a page of small entries, or a few of the largest."""
