"""The requests and replies of a cluster that decides a single value."""

from collections.abc import Callable
from typing import TypeAlias

from paxos._engine import decision_service
from paxos._wire.protocol import Refused
from paxos.runtime._sockets.protocol import decoder

Call: TypeAlias = decision_service.Call
Reply: TypeAlias = decision_service.Reply | Refused

decode_call: Callable[[bytes], Call] = decoder(Call)
decode_reply: Callable[[bytes], Reply] = decoder(Reply)
