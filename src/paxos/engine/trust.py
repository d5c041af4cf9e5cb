"""The query with which `paxos status` asks a node with TLS whom it trusts."""

from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from paxos.codec import compatibility
from paxos.codec.decoders import msgpack_decoder
from paxos.state_machine.application import Call

TRUST_PREFIX: Final = compatibility.TRUST_PREFIX

IDS_PER_PAGE: Final = 1000

_POSITION_BYTES: Final = 4


class Trust(Struct, frozen=True):
    """The CAs that a node accepts, as SHA-256 fingerprints, and the tokens that it does not."""

    authorities: frozenset[str] = frozenset()
    """The CAs that sign certificates. Both sets of CAs are reported only over TLS."""

    token_authorities: frozenset[str] = frozenset()
    has_outdated_connections: bool = False
    """Whether a token's connection dates from before a CA for tokens was removed."""

    revoked: tuple[str, ...] = ()
    """One page of the revoked IDs."""

    unlisted: tuple[str, ...] = ()
    """Some of the revoked IDs missing from the node's file. A restart would forget them."""

    is_list_damaged: bool = False


_DECODER: Final = msgpack_decoder(Trust)


def ask_trust(position: int) -> Call[Trust]:
    """Return the query. Send it only to a node whose `NodeInfo` has `reports_trust`."""
    return Call("trust", "query", TRUST_PREFIX + position.to_bytes(_POSITION_BYTES), _DECODER)


def page_of(token_ids: Sequence[str], query: bytes) -> tuple[str, ...]:
    """Return the IDs that this query asks for."""
    position = int.from_bytes(query.removeprefix(TRUST_PREFIX)[:_POSITION_BYTES])
    return tuple(token_ids[position : position + IDS_PER_PAGE])
