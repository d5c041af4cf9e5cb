"""Multi-Paxos: a replicated log, without I/O.

Wrap a `LogNode` in a `LogMachine`, and drive it like any `paxos.Machine`, with the inputs and
events that this package exports. To learn how it works, read in this order:

1. `examples/multi_paxos.py`: the whole algorithm in one short file
2. `paxos.node`: the three roles, which each slot runs unchanged
3. `messages`: the messages of Paxos, with slots added
4. `entries`: the entries, the members that decide in each slot, and the limits
5. `proposer`: what a leader proposes, and in which slot
6. `log_view`: the fields of a `Log`
7. `log`: the three roles together, and the effect of each message
8. `slots`: one Prepare and one promise for infinitely many decisions, and the durable state
9. `reads`: linearizable reads without a log entry
10. `log_node`: all of this with leader election

`events` has the inputs and events. Three words have two meanings:

- `Limits.window` is the pipeline, in slots. `Timing.window` is the election timeout, in seconds.
- `Confirm.round` is a counter. `Heartbeat.round` is the time at which the heartbeat was sent.
- `LogProposer.learners` are nodes without a vote. `Learner` is the role that every node has.
"""

# Clients do not need these. The lab imports this file, so it cannot say `lazy`.
__lazy_modules__ = [
    "paxos.log.events",
    "paxos.log.log",
    "paxos.log.log_node",
    "paxos.log.messages",
    "paxos.log.proposer",
    "paxos.log.slots",
]

from paxos.log.entries import (
    Change,
    Commands,
    Configuration,
    Configurations,
    Entry,
    Limits,
    Member,
    NoOp,
)
from paxos.log.events import (
    Append,
    ChangeMembers,
    ChangeRefused,
    CommandsRefused,
    EntriesWanted,
    EntryChosen,
    Installed,
    LogEvent,
    LogInput,
    LogStep,
    MembersChanged,
    Read,
    ReadFailed,
    ReadReady,
    Removed,
    Transfer,
)
from paxos.log.log import Log
from paxos.log.log_node import LogMachine, LogNode
from paxos.log.messages import Decisions, LogMessage
from paxos.log.proposer import LogProposer, ProposerStep
from paxos.log.reads import Lease
from paxos.log.slots import (
    ChosenRecord,
    LogState,
    PromiseRecord,
    Record,
    Slots,
    VoteRecord,
    records_since,
)

__all__ = [
    "Append",
    "Change",
    "ChangeMembers",
    "ChangeRefused",
    "ChosenRecord",
    "Commands",
    "CommandsRefused",
    "Configuration",
    "Configurations",
    "Decisions",
    "EntriesWanted",
    "Entry",
    "EntryChosen",
    "Installed",
    "Lease",
    "Limits",
    "Log",
    "LogEvent",
    "LogInput",
    "LogMachine",
    "LogMessage",
    "LogNode",
    "LogProposer",
    "LogState",
    "LogStep",
    "Member",
    "MembersChanged",
    "NoOp",
    "PromiseRecord",
    "ProposerStep",
    "Read",
    "ReadFailed",
    "ReadReady",
    "Record",
    "Removed",
    "Slots",
    "Transfer",
    "VoteRecord",
    "records_since",
]
