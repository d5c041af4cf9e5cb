"""What an evaluator can run on an instance of the user's class."""

from collections.abc import Callable
from contextlib import suppress
from operator import length_hint
from typing import Any, Final, Protocol

from paxos.errors import MisuseError
from paxos.state_machine._declarations.calls import decode_call, encode_result
from paxos.state_machine._declarations.methods import traits_of
from paxos.state_machine._declarations.traits import Traits
from paxos.state_machine._evaluation.execution import Execution
from paxos.state_machine._evaluation.limits import MAX_CHANGE_BYTES, measured
from paxos.state_machine._evaluation.shapes import View
from paxos.state_machine._evaluation.without_views import without_views
from paxos.state_machine._types.codecs import in_order
from paxos.state_machine._types.contents import SCALARS

_DEFAULT_TRAITS: Final = Traits()


class Task(Protocol):
    """It may have to run several times, each with a new call and instance."""

    @property
    def method(self) -> object:
        """Identifies the tasks that probably need the same plan, or is None."""

    @property
    def traits(self) -> Traits:
        """The options of `@command`."""
        ...

    def run(self, call: Execution, machine: Any) -> Any:
        """Return a result that has no view."""


class Invocation:
    """An encoded call of a command or query. Its result is encoded, too."""

    def __init__(self, cls: type, kind: str, payload: bytes, active_version: int) -> None:
        self._request = cls, kind, payload, active_version
        self._arguments: dict[str, Any] | None
        self.method, self._arguments = decode_call(cls, kind, payload, active_version)
        self.traits = traits_of(self.method)

    def run(self, call: Execution, machine: Any) -> bytes:
        """Call the method with new arguments, because an earlier run may have changed them."""
        arguments = self._arguments
        self._arguments = None
        if arguments is None:
            arguments = self._decode_arguments()
        result = self.method.function(machine, **arguments)
        if result is None or (type(result) in SCALARS and length_hint(result) < MAX_CHANGE_BYTES):
            return self.traits.parameters.encode_result(result)
        if call.layout.has_ordered_dicts:
            return encode_result(self.method, in_order(measured(call.plain(result))))
        if not call.views:
            return encode_result(self.method, measured(result))
        return self._encode_with_views(result, call)

    def _decode_arguments(self) -> dict[str, Any]:
        _, arguments = decode_call(*self._request)
        return arguments

    def _encode_with_views(self, result: Any, call: Execution) -> bytes:
        """Search a result for views only if it needs that, because most have none."""
        refused = set(call.refused)
        try:
            shallow = measured(result.copy() if isinstance(result, View) else result)
            with suppress(MisuseError):
                return encode_result(self.method, shallow)
            return encode_result(self.method, measured(without_views(shallow)))
        finally:
            call.refused = refused


class Function:
    """Any function of the instance."""

    method = None
    traits = _DEFAULT_TRAITS

    def __init__(self, function: Callable[[Any], Any]) -> None:
        self._function = function

    def run(self, call: Execution, machine: Any) -> Any:
        """Call the function."""
        result = self._function(machine)
        return machine.__deepcopy__({}) if result is machine else call.plain(result)
