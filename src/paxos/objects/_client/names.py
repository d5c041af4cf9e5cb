"""Names as the cluster stores them. A program may pass an enum member or a UUID for a string."""

from paxos.errors import MisuseError
from paxos.objects._machine.locks import QUEUE
from paxos.state_machine._types.serializers import check_text, coder_for


def stored_text(what: str, text: str) -> str:
    """Return the plain string for a name or note. Raises `MisuseError` if there is none."""
    check_text(what, text)
    if type(text) is str:
        return text
    coder = coder_for(str)
    stored: str = coder.decode(coder.encode(text, to_store=False))
    return stored


def lock_name(name: str) -> str:
    """Return the stored name of a user's lock. Raises `MisuseError` for one of a queue."""
    stored = stored_text("the name of a lock", name)
    if stored.startswith(QUEUE):
        raise MisuseError(f"the name of a lock must not start with {QUEUE!r}: add a prefix")
    return stored


class Named:
    """Shows its name as it was given. Calls and lookups use `_name`, which is the stored form."""

    @property
    def name(self) -> str:
        """The name, as you gave it."""
        return self._given_name

    @name.setter
    def name(self, name: str) -> None:
        self._name = stored_text("a name", name)
        self._given_name = name
