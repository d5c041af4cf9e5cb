"""Imports a user's Python file, and formats the errors that its code raises."""

import sys
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from traceback import TracebackException
from types import ModuleType

from paxos.errors import MisuseError

LIBRARY = str(Path(__file__).parent)
PROOF = str(Path(LIBRARY, "proof"))

_SEARCH_PATH = str(Path(LIBRARY, "_search_path"))
"""Has the package `own_code`, and nothing else."""

_HIDDEN = ("<frozen", PROOF, __file__)
"""The files that only load or drive the user's code."""


def imported(file: Path) -> ModuleType:
    """Import a file, which may import other files in its directory."""
    if not file.is_file():
        raise MisuseError(f"there is no file {file}")
    name = f"own_code.{file.stem}"  # cannot collide with another module
    spec = spec_from_file_location(name, file.resolve())
    if spec is None or spec.loader is None:
        raise MisuseError(f"{file} is not a Python file")
    module = sys.modules[name] = module_from_spec(spec)
    if _SEARCH_PATH not in sys.path:
        sys.path.append(_SEARCH_PATH)
    sys.path.append(str(file.resolve().parent))
    try:
        spec.loader.exec_module(module)
    except (Exception, SystemExit) as error:
        raise MisuseError(f"cannot import {file}: {text_of_error(error)}") from error
    return module


def text_of_error(error: BaseException) -> str:
    """Format an error with the last line of user code, and the line that raised it."""
    trace = TracebackException.from_exception(error)
    frames = [frame for frame in trace.stack if not frame.filename.startswith(_HIDDEN)]
    own = [frame for frame in frames if not frame.filename.startswith(LIBRARY)]
    shown = [f" ({f.filename}:{f.lineno}: `{f.line}`)" for f in (*own[-1:], *frames[-1:])]
    message = "".join(trace.format_exception_only())
    text = " ".join(message.split())
    text += "".join(dict.fromkeys(shown))  # the two lines may be the same
    if not own and "unpack" in text:
        text += ": this method must return the next state, and a message or None"
    return text
