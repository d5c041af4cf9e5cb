"""The `Backing` of a class that cannot be classic, as long as no log has given it another.

In a replica, such a machine waits in its initial state. A plain instance runs calls, for tests.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any

from msgspec import Raw, msgpack

from paxos.codec._decision import UNREADABLE
from paxos.state_machine._classes.direct_calls import is_plain
from paxos.state_machine._classic.classes import classic_of
from paxos.state_machine._classic.undo import tracker_of
from paxos.state_machine._declarations.calls import decode_call, encode_result
from paxos.state_machine._declarations.initial_values import Attribute
from paxos.state_machine._errors import MachineError
from paxos.state_machine._types.encoded import items_of


class WithoutLog:
    """Stands in for the classic encoding, which lacks the types of this machine."""

    def __init__(self, machine: Any) -> None:
        self._machine = machine
        self._attributes: Mapping[str, Attribute] = machine._declaration.attributes

    def apply(self, payload: bytes) -> bytes:
        """Run a command on a plain instance. Raises `MachineError` in a replica."""
        if not is_plain(self._machine):
            raise self._refusal("run a call on every node")
        return self._run("command", payload)

    def query(self, payload: bytes) -> bytes:
        """Run a query."""
        return self._run("query", payload)

    def snapshot(self) -> Iterator[bytes]:
        """Yield the attributes of a plain instance. In a replica, there is no state yet."""
        names = self._attributes if is_plain(self._machine) else ()
        return iter([msgpack.encode((name, Raw(self._encode(name)))) for name in names])

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Load a plain instance. In a replica, raise `MachineError` if the chunks have data."""
        if not is_plain(self._machine):
            if not all(map(self._is_initial, chunks)):
                raise self._refusal("load the snapshot of a classic class")
            return
        for chunk in chunks:
            name, data = items_of(chunk)
            attribute = self._attributes[msgpack.decode(name)]
            initial = getattr(self._machine, attribute.name)
            value = _with_options(attribute.codec.decode(data), initial)
            setattr(self._machine, attribute.name, attribute.checked_copy(value))
        tracker_of(self._machine).accept(self._machine.__dict__)

    def check_nothing_lost(self, _chunks: Iterable[bytes]) -> None:
        """Do nothing, because in a replica, `restore` has refused any data."""

    def _run(self, kind: str, payload: bytes) -> bytes:
        machine = self._machine
        method, arguments = decode_call(type(machine), kind, payload, machine.active_version)
        return encode_result(method, getattr(machine, method.name)(**arguments))

    def _encode(self, name: str) -> bytes:
        return self._attributes[name].codec.dump(getattr(self._machine, name))

    def _is_initial(self, chunk: bytes) -> bool:
        with suppress(*UNREADABLE, TypeError):
            name, value = msgpack.decode(chunk)
            if name not in self._attributes:
                return not value
            return bool(value == msgpack.decode(self._encode(name)))
        return False

    def _refusal(self, action: str) -> MachineError:
        where, _, _ = classic_of(type(self._machine)).refusal.partition(": ")
        return MachineError(
            f"the type of {where} needs a log of effects, so this class cannot {action}. Start "
            "the node with the class that wrote this data, and edit it once `paxos status` allows "
            "that. A `Replica` that you drive needs classic types"
        )


def _with_options(value: Any, initial: Any) -> Any:
    """Give a decoded container the `maxlen` or the factory of the attribute's initial value."""
    if hasattr(initial, "default_factory"):
        value = initial.__class__(initial.default_factory, value)
    elif hasattr(initial, "maxlen"):
        value = type(initial)(value, initial.maxlen)
    return value
