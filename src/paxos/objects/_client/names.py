"""Names as the cluster stores them. A program may pass an enum member or a UUID for a string."""

from paxos.errors import MisuseError
from paxos.objects._machine.locks import QUEUE
from paxos.objects._values.stored_coder import StoredCoder
from paxos.state_machine._errors import shown

_TEXTS = StoredCoder[str](str)


def stored_text(what: str, text: str) -> str:
    """Return the plain string for a name or note. Raises `MisuseError` if there is none."""
    try:
        data = _TEXTS.encode(text, to_store=False)
    except MisuseError:
        raise MisuseError(f"{what} must be UTF-8 text, not {shown(text)}") from None
    return text if type(text) is str else _TEXTS.decode(data)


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
