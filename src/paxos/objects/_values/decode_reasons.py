"""Says why a stored value cannot be decoded, without any part of it, which may be secret."""

import re
import sys
from typing import Any, Final

import msgspec

MAX_PROBLEMS: Final = 3
"""How many of a model's problems are named."""

_FROM_INPUT: Final = frozenset({"error", "tag"})
"""The parts of Pydantic's messages that depend on the value."""

_QUOTES_VALUE: Final = re.compile(r"Invalid (enum )?value")
_PATH: Final = re.compile(r" - at (`key` in )?`\$[^`]*`\Z")


def reason_of(error: BaseException) -> str:
    """Describe an error of a decoder. The text of a validator's own exception is left out."""
    if not isinstance(error, msgspec.DecodeError):
        return _reason_of_validator(error)
    text = str(error)
    cause = error.__cause__
    if cause is not None:
        return _reason_of_validator(cause) + _path_in(text.removeprefix(str(cause)))
    if start := _QUOTES_VALUE.match(text):
        return start[0] + _path_in(text)
    return text


def _path_in(text: str) -> str:
    path = _PATH.search(text)
    return path[0] if path else ""


def _reason_of_validator(error: BaseException) -> str:
    pydantic = sys.modules.get("pydantic")
    report: Any = error.__context__  # `load_model` raises its own error for that of Pydantic
    if pydantic is None or not isinstance(report, pydantic.ValidationError):
        return f"a validator raised {type(error).__name__}"
    problems: list[str] = []
    for problem in report.errors()[:MAX_PROBLEMS]:
        path = ".".join(map(str, [report.title, *problem["loc"][:1]]))  # the rest may be keys
        is_custom = "url" not in problem
        may_quote = is_custom or not _FROM_INPUT.isdisjoint(problem.get("ctx", ()))
        problems.append(f"{path}: {problem['type' if may_quote else 'msg']}")
    return "; ".join(problems)
