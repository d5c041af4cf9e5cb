"""The two families of errors: misuse by the caller, and faults of peers, files and disks.

Data from a network or a disk raises only `FaultError`. A caller's bug raises only `MisuseError`.
"""


class PaxosError(Exception):
    """The base class of this library's errors.

    Two errors are equal if their types and messages are, so that stopped machines can be compared.
    """

    def __eq__(self, other: object) -> bool:
        return type(other) is type(self) and str(other) == str(self)

    def __hash__(self) -> int:
        return hash((type(self), str(self)))

    def __reduce__(self) -> tuple[object, ...]:
        # By default, pickle passes the message to `__init__`, which may expect other arguments.
        return _new, (type(self), self.args), self.__dict__


def _new(kind: type[PaxosError], args: tuple[object, ...]) -> PaxosError:
    error = kind.__new__(kind, *args)
    error.args = args  # `OSError.__new__` ignores them if a subclass has its own `__init__`
    return error


class MisuseError(PaxosError):
    """The library was called incorrectly. The message says what to do instead."""


class FaultError(PaxosError):
    """A peer, a file or a disk failed, or supplied invalid data."""


class ConflictError(FaultError):
    """Two conflicting values exist, which proves data corruption somewhere in the cluster.

    Raised for two values under one proposal ID, and for a value that was accepted at or above the
    ID of a different chosen one (*Paxos Made Simple*, 2.2, P2a). This never happens in a correct
    run, so the node stops.
    """
