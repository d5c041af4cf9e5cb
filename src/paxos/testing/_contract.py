"""The error that conformance suites raise, and helpers for raising it."""


class ContractError(AssertionError):
    """An implementation violates its contract. The message gives the actual and expected result."""


def check(condition: object, message: str) -> None:
    """Raise `ContractError` with this message if the condition is false."""
    if not condition:
        raise ContractError(message)


def short(data: bytes) -> str:
    """Return a short description of these bytes."""
    return repr(data) if len(data) <= 16 else f"{data[:8]!r}... ({len(data)} bytes)"
