"""The base class of a student's algorithm, and its contract with the grader."""

from __future__ import annotations  # keeps `__annotations__` in the class dict, for tools

from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any, Final, Protocol

NO_OP: Final = "no-op"
"""A value that may be decided although no client requested it, for example to fill a hole."""


class DurableVariables(SimpleNamespace):
    """Variables that survive a crash. `disk.term` and `disk["term"]` are the same variable."""

    def __getitem__(self, name: str) -> Any:
        return vars(self)[name]

    def __setitem__(self, name: str, value: object) -> None:
        vars(self)[name] = value

    def __contains__(self, name: str) -> bool:
        return name in vars(self)

    def __iter__(self) -> Iterator[str]:
        return iter(vars(self))

    def __len__(self) -> int:
        return len(vars(self))

    def update(self, *others: Any, **variables: object) -> None:
        """Set several variables, like `dict.update`."""
        vars(self).update(*others, **variables)

    def get(self, name: str, default: object = None) -> Any:
        """Return a variable, or the default if it was never set."""
        return vars(self).get(name, default)

    def setdefault(self, name: str, default: object = None) -> Any:
        """Set a variable unless it is already set, and return its value."""
        return vars(self).setdefault(name, default)


class Host(Protocol):
    """Performs the effects of a process."""

    def send(self, to: str, message: object) -> None: ...

    def decide(self, value: object, slot: int) -> None: ...


class Process:
    """One node of a cluster. Subclass it, and override `start` and the three `on_` handlers.

    State is ordinary attributes. The grader judges only the calls of `decide`:

    - **Agreement.** All decisions for a slot are equal, on all nodes and across crashes.
    - **Validity.** A decided value is one that a client has requested, or `NO_OP`.
    - **Progress.** Once the network heals, every running node decides a requested value. With
      `--log`, it decides every requested value. A decision counts only when that node has also
      decided all earlier slots. A value may be decided in several slots.

    **Faults.** Any message may be lost, delayed, reordered or duplicated, even one that a node
    sends to itself, and even across a restart. None is corrupted. Timers fire at any time. Any
    number of nodes may crash, but only between two handlers: each handler is atomic.

    **Healing.** At some point, the faults end. A majority is then running, and the other nodes may
    stay down. Time passes in rounds. In each round, the nodes time out in turn, and clients repeat
    their requests. New messages arrive before the next timeout, in any order. Progress is due
    within 100 rounds.

    **Determinism.** A run must be repeatable. You may call the functions of `random`, which the
    grader seeds. Do not use clocks, threads or files, and keep no state in global variables or
    class attributes, which all nodes would share. Timestamps and counters that are only printed
    or logged are fine. A handler must return promptly, and not raise.

    Attributes:
        name: This node's name, such as `"A"`.
        nodes: The names of all three to five nodes, including this one, in alphabetical order.
        disk: The only state that survives a crash. It starts empty, and takes any attribute:
            `self.disk.term = 1`. Every change is durable at once, including one inside a list or
            dict. In `start`, set initial values with `self.disk.setdefault("term", 0)`.
    """

    name: str
    nodes: tuple[str, ...]
    disk: DurableVariables
    _workbench: Host

    def start(self) -> None:
        """Set up the attributes. Called on a new instance: at startup, and after each crash."""

    def on_request(self, value: str) -> None:
        """Handle a client's request to decide a value, which is a string such as `"tea"`.

        Any node may be asked at any time. Once the network heals, a request is repeated in each
        round, at each node that still owes its decision. So a node may forward it, or ignore it.
        """

    def on_message(self, sender: str, message: Any) -> None:
        """Handle a message from the node named `sender`."""

    def on_timeout(self) -> None:
        """Handle a tick of this node's periodic timer, which needs no setup and never stops.

        Retry or send heartbeats here. For a longer timeout, count up to 20 ticks in an attribute.
        """

    def send(self, to: str, message: object) -> None:
        """Send a deep copy of any value, such as a tuple, a dict or a dataclass, to one node."""
        self._workbench.send(to, message)

    def broadcast(self, message: object) -> None:
        """Send a message to every node, including this one."""
        for node in self.nodes:
            self.send(node, message)

    def decide(self, value: str, slot: int = 0) -> None:
        """Announce that this node knows the final value of a slot. Slots count from 0.

        Slots may be decided in any order. Repeating a decision is harmless, and is not required
        after a crash.
        """
        self._workbench.decide(value, slot)
