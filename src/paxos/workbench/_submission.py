"""Loads a student's class, and guards against accidents in its code. This is not a sandbox."""

import ast
import logging
import random
import re
import sys
import threading
import time
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from difflib import get_close_matches
from inspect import getmodule, iscoroutinefunction, isgeneratorfunction, signature
from keyword import iskeyword
from pathlib import Path
from traceback import extract_tb
from types import FrameType, FunctionType, ModuleType

from paxos._async_exceptions import raise_in_thread
from paxos._own_files import imported
from paxos.errors import MisuseError
from paxos.workbench._capture import output_to
from paxos.workbench._debug_values import DebugValues
from paxos.workbench._failure import Failure, FailureKind
from paxos.workbench._process import Process
from paxos.workbench._values import describe

HANDLERS = ("start", "on_request", "on_message", "on_timeout")

MAX_HANDLER_SECONDS = 1.0
"""This is CPU time, so that a busy host does not fail a correct solution."""

_CLOCKS = (time.time, time.time_ns, time.monotonic, time.perf_counter, datetime.now)
_WAITS = (time.sleep, input)


class NoProcessError(MisuseError):
    """A file does not define the requested subclass of `Process`."""


class _Interrupt(BaseException):
    """Raised inside a handler that has run for too long."""


def split_name(named: str) -> tuple[Path, str | None]:
    """Split `mine.py:Mine` into the file and the class name, which is optional."""
    parsed = re.fullmatch(r"(.+\.py)(?::([^\W\d]\w*))?", named)
    if parsed is None or iskeyword(parsed[2] or ""):
        raise NoProcessError(f"{named!r} does not name a class: write it as mine.py:Mine")
    return Path(parsed[1]), parsed[2]


def load(named: str) -> Submission:
    """Import `mine.py:Mine`, or the only subclass of `Process` in `mine.py`."""
    file, class_name = split_name(named)
    with output_to(sys.stderr):  # standard output may be reserved for JSON
        module = imported(file)
    classes = {name: cls for name, cls in vars(module).items() if isinstance(cls, type)}
    processes = {name: cls for name, cls in classes.items() if issubclass(cls, Process)}
    own = [name for name, cls in processes.items() if cls.__module__ == module.__name__]
    if class_name is None and len(own) == 1:
        class_name = own[0]
    if class_name is not None and class_name in processes:
        return Submission(processes[class_name])
    if own and class_name not in classes:
        choices = " or ".join(f"{file}:{name}" for name in own)
        raise MisuseError(f"{named} does not name one class: write {choices}")
    raise NoProcessError(
        f"{named} is not a subclass of Process: write `from paxos.workbench import Process` "
        f"and `class {class_name or 'Mine'}(Process):`"
    )


def _check_handlers(cls: type[Process]) -> None:
    """Refuse handlers whose code would never run."""
    try:
        signature(cls).bind()
    except TypeError:
        raise MisuseError("__init__ gets no arguments: use self.name in start() instead") from None
    for name in HANDLERS:
        handler = getattr(cls, name)
        if iscoroutinefunction(handler) or isgeneratorfunction(handler):
            raise MisuseError(f"{name} must be a plain method: remove `async` and `yield`")
        if handler is getattr(Process, name):
            others = [other for other in vars(cls) if other not in HANDLERS]
            typos = get_close_matches(name, others, n=1, cutoff=0.9)
            if typos:
                raise MisuseError(f"nothing calls {cls.__name__}.{typos[0]}: rename it to {name}")


def _own_modules(cls: type[Process]) -> dict[str, ModuleType]:
    """Return the modules of a class and its bases, and the neighboring files that they import."""
    bases = [base for base in cls.__mro__ if issubclass(base, Process) and base is not Process]
    pending = [sys.modules[base.__module__] for base in bases]
    directories = {Path(module.__file__ or "").parent for module in pending}
    modules: dict[str, ModuleType] = {}
    while pending:
        module = pending.pop()
        file = getattr(module, "__file__", None)
        if file and Path(file).parent in directories and module.__name__ not in modules:
            modules[module.__name__] = module
            pending += filter(None, map(getmodule, list(vars(module).values())))
    return modules


def _check_loops(file: Path, tree: ast.Module) -> None:
    """Refuse a loop that neither the watchdog nor Ctrl-C could stop."""
    loops = [node for node in ast.walk(tree) if isinstance(node, ast.While)]
    for loop in loops:
        for node in ast.walk(loop):
            if not isinstance(node, ast.ExceptHandler):
                continue
            catches_all = node.type is None or ast.unparse(node.type) == "BaseException"
            if catches_all and not isinstance(node.body[-1], ast.Raise | ast.Break | ast.Return):
                raise MisuseError(
                    f"{file.name}:{node.lineno} catches everything in a loop, which then "
                    "cannot be interrupted: write `except Exception:`"
                )


class Submission:
    """A student's class. Run its code with `call`, inside `supervised`."""

    def __init__(self, cls: type[Process]) -> None:
        _check_handlers(cls)
        self.cls = cls
        self.calls = 0
        """The number of handler calls so far. Budgets count these, and so are repeatable."""

        self._is_in_handler = False
        self._interrupted_call = 0
        self._modules = _own_modules(cls)
        self._files = [module.__file__ or "" for module in self._modules.values()]
        self._sources = {file: Path(file).read_bytes() for file in self._files}
        trees = {file: ast.parse(source) for file, source in self._sources.items()}
        for file, tree in trees.items():
            _check_loops(Path(file), tree)
        self._debug_values = DebugValues(trees)
        self._initial_state = dict(self._shared_state())

    def edited_file(self) -> Path | None:
        """Return one of the student's files that has changed since it was loaded, if any."""
        for file, source in self._sources.items():
            with suppress(OSError):  # an editor may be replacing it
                if Path(file).read_bytes() != source:
                    return Path(file)
        return None

    def call(self, node: str, handler: Callable[..., object], *arguments: object) -> None:
        """Call a node's handler. Raises `Failure` if it raises, or does not return."""
        self.calls += 1
        self._is_in_handler = True
        try:
            handler(*arguments)
            if self._interrupted_call == self.calls:  # the handler has a bare `except`
                raise _Interrupt
        except _Interrupt as stop:
            sentence = (
                f"{node} is stuck{self._place_of(stop)}: a handler must return "
                "before the next message can arrive."
            )
            raise Failure(FailureKind.ENDLESS_LOOP, sentence) from None
        except (Exception, SystemExit) as error:
            detail = f": {error}" if str(error) else ""
            sentence = f"{node} raises {type(error).__name__}{self._place_of(error)}{detail}."
            raise Failure(FailureKind.ERROR, sentence) from error
        finally:
            self._is_in_handler = False

    def _place_of(self, error: BaseException) -> str:
        for frame in reversed(extract_tb(error.__traceback__)):
            if frame.filename in self._files:
                return f" at {Path(frame.filename).name}:{frame.lineno} (`{frame.line}`)"
        return ""

    @contextmanager
    def supervised(self) -> Generator[None]:
        """Interrupt endless loops, and restore `random` afterward."""
        done = threading.Event()
        watchdog = threading.Thread(target=self._watch, args=(threading.get_ident(), done))
        random_state = random.getstate()
        watchdog.start()
        try:
            yield
        finally:
            done.set()
            watchdog.join()
            random.setstate(random_state)

    def _watch(self, thread_id: int, done: threading.Event) -> None:
        # A signal would reach only the main thread, and the lab runs handlers in other threads.
        calls = self.calls
        since = time.process_time()
        while not done.wait(MAX_HANDLER_SECONDS / 10):
            if calls != self.calls or not self._is_in_handler:
                calls = self.calls
                since = time.process_time()
            elif time.process_time() - since > MAX_HANDLER_SECONDS:
                self._interrupted_call = calls
                raise_in_thread(thread_id, _Interrupt)
                since = time.process_time()

    @contextmanager
    def without_real_time(self) -> Generator[None]:
        """Fail a handler that sleeps, uses a clock or starts a thread. This slows a run down."""

        def check(frame: FrameType, event: str, function: Callable[..., object]) -> None:
            file = frame.f_code.co_filename
            if event == "c_call" and file in self._files and self._uses_real_time(frame, function):
                sentence = (
                    f"{Path(file).name}:{frame.f_lineno} calls {function.__name__}(), but time is "
                    "simulated: count the calls of on_timeout instead."
                )
                raise Failure(FailureKind.NONDETERMINISM, sentence)
            if frame.f_code is threading.Thread.start.__code__:
                sentence = "A node starts a thread or a timer: do that work in on_timeout instead."
                raise Failure(FailureKind.NONDETERMINISM, sentence)

        previous = sys.getprofile()
        sys.setprofile(check)
        try:
            yield
        finally:
            sys.setprofile(previous)

    def _uses_real_time(self, frame: FrameType, function: object) -> bool:
        if function in _CLOCKS:
            return not self._debug_values.has_call(frame)
        return function in _WAITS

    def shared_state_failure(self) -> Failure | None:
        """Return a failure if anything that all nodes can see has changed since the import."""
        for name, text in self._shared_state():
            if text != self._initial_state.get(name):
                sentence = f"All nodes share {name}, and one changes it: set it on self in start()."
                return Failure(FailureKind.SHARED_STATE, sentence)
        return None

    def _shared_state(self) -> Iterator[tuple[str, str]]:
        for module in self._modules.values():
            yield from _variables(module, "the global variable ", self._debug_values)
        for cls in self._own_classes():
            yield from _variables(
                cls, f"the class attribute {cls.__qualname__}.", self._debug_values
            )

    def _own_classes(self) -> list[type]:
        """Return the classes that the student's files define, including nested ones."""
        classes: list[type] = []
        pending: list[object] = list(self._modules.values())
        while pending:
            for cls in list(vars(pending.pop()).values()):
                if isinstance(cls, type) and cls.__module__ in self._modules and cls not in classes:
                    classes.append(cls)
                    pending.append(cls)
        return classes


def _variables(owner: object, prefix: str, debug_values: DebugValues) -> Iterator[tuple[str, str]]:
    """Name and describe the variables and default arguments in a module or a class."""
    for name, value in list(vars(owner).items()):
        is_wrapped = type(value) in (staticmethod, classmethod)
        function = value.__func__ if is_wrapped else value
        if isinstance(function, FunctionType):
            defaults = function.__defaults__, function.__kwdefaults__
            yield f"a default argument of {function.__qualname__}", describe(defaults)
        elif name.startswith("__") or name.endswith("_"):
            continue  # Python and its debugger keep caches under such names
        elif not isinstance(value, logging.Logger) and not debug_values.has_variable(name):
            yield prefix + name, describe(value)
