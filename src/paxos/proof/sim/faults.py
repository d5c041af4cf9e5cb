"""The kinds of faults that the simulator injects."""

import enum

from paxos.errors import MisuseError


class Fault(enum.Enum):
    """One kind of fault. The value holds its command-line name and its description."""

    LATE = "late", "A message is delayed for several election timeouts."
    REORDER = "reorder", "Messages on one link overtake each other."
    LOSS = "loss", "Individual messages are lost at random."
    REPEAT = "repeat", "Messages arrive twice."
    ONE_WAY = "one-way", "A link drops all messages in one direction."
    LINK = "link", "A link drops all messages in both directions."
    PARTITION = "partition", "The nodes are split into groups that cannot reach each other."
    PARTIAL = "partial", "Random links drop all messages, independently in each direction."
    BRIDGE = "bridge", "Two groups of nodes are connected only through a single node."
    KILL = "kill", "A process is killed at any point; its writes survive, synced or not."
    POWER = "power", "The power fails at any point; an unsynced write survives fully or not at all."
    TEAR = "tear", "The power fails during a write; only some of its sectors survive."
    OPENING = "opening", "A crash or power cut interrupts a node while it opens its store."
    PAUSE = "pause", "A process is paused for a while, and then resumes."
    SLOW = "slow", "All disks are slow: a persist may take several election timeouts."
    HANG = "hang", "A persist hangs for several election timeouts."
    IO = "io", "A persist fails with EIO, and the node stops."
    FULL = "full", "A persist fails with ENOSPC, and the node stops."
    SHORT = "short", "A write stores only some of its bytes and then fails, and the node stops."
    ROT = "rot", "Acknowledged data on a disk is corrupted; the node must detect it and stay down."
    DRIFT = "drift", "Each clock runs at its own rate, from half to double speed."
    JUMP = "jump", "A clock jumps ahead by several election timeouts."
    WIPE = "wipe", "A node permanently loses its disk; another node may replace it."
    STOP = "stop", "A node shuts down gracefully, transferring leadership, and then restarts."
    NO_HANDLES = "no-handles", "A node runs out of file handles for a while, and may restart."
    BAD_COMMAND = "bad-command", "A command raises on every node after changing the state."
    STALE_DATA_DIR = "older-folder", "A node restarts from a stale data directory, and is rejected."

    def __init__(self, label: str, what: str) -> None:
        self.label = label
        self.what = what

    def __repr__(self) -> str:
        return f"Fault.{self.name}"


LOG_FAULTS = tuple(Fault)
"""The faults that a replicated log tolerates, which are all of them."""

OF_A_LOG = (Fault.WIPE, Fault.STOP, Fault.NO_HANDLES, Fault.BAD_COMMAND, Fault.STALE_DATA_DIR)
"""The faults that apply only to a log. A single-decree cluster has fixed members."""

ALL_FAULTS = tuple(fault for fault in Fault if fault not in OF_A_LOG)
"""The faults that a single-decree cluster also tolerates."""

CLUSTER_WIDE = (Fault.LATE, Fault.REORDER, Fault.LOSS, Fault.REPEAT, Fault.SLOW)
"""Intermittent faults that affect the whole cluster at the same time."""

STORM = (Fault.LATE, Fault.REPEAT, Fault.KILL, Fault.POWER)
"""The faults that may be added to a *storm*: a run with a very unreliable network."""

CUTS = (Fault.ONE_WAY, Fault.LINK, Fault.PARTITION, Fault.PARTIAL, Fault.BRIDGE)
"""Faults that cut links."""

CRASHES = (Fault.KILL, Fault.POWER, Fault.TEAR)
"""Faults that crash a process, which then restarts."""

FAILURES = (Fault.IO, Fault.FULL, Fault.SHORT)
"""Faults that make a persist fail."""


def known_faults(kind: str | None) -> tuple[Fault, ...]:
    """Return the faults that can be injected into this kind of cluster."""
    return LOG_FAULTS if kind == "log" else ALL_FAULTS


def parse_faults(text: str, kind: str | None = None) -> tuple[Fault, ...]:
    """Parse a list of faults for this kind of cluster, such as "loss,kill,rot", "all" or "none".

    Raises `MisuseError` for an unknown name.
    """
    if text in ("all", "none"):
        return known_faults(kind) if text == "all" else ()
    labels = [fault.label for fault in known_faults(kind)]
    wanted = [label.strip() for label in text.split(",")]
    for label in wanted:
        if label not in labels:
            remedy = f"use all, none, or a list of {', '.join(labels)}"
            raise MisuseError(f"there is no fault {label!r}: {remedy}")
    return tuple(fault for fault in Fault if fault.label in wanted)


def format_faults(faults: tuple[Fault, ...], kind: str | None = None) -> str:
    """Format a list of faults as `parse_faults` expects it."""
    return "all" if faults == known_faults(kind) else ",".join(f.label for f in faults) or "none"
