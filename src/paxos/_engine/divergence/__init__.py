"""Detects when the same log produces different results. No I/O.

Paxos makes all nodes agree on the commands. Their states still differ if the user's class is not
deterministic, or was edited. So a node compares itself with its own past, and with its peers:

| File | Contents |
|---|---|
| `record` | what a node records about the first run of each entry |
| `unsaved` | what it has yet to add to that record |
| `replay` | the comparison of a replay with that record |
| `rewrites` | which differences of a replay keep a node from starting |
| `answers` | which calls a node may have answered, and so must never undo |
| `probation` | which peer can confirm such a replay |
| `comparison` | the comparison with peers, and its messages |
| `sampler` | when a state is small enough to compare between snapshots |
| `markers` | the comparison of whole states, on request and after an edit |
| `sources` | which members to offer as the source of a repair |
| `observer` | the events of the replica that feed these comparisons |
| `monitor` | when a running node writes and compares, and what it reports |
| `verdict` | what a node remembers once a quorum has outvoted it |
| `containment` | what follows from a verdict, and what ends it |
| `database`, `scanner` | only with a database: its replacement, and scans of its rows |
| `findings` | how a difference is described to the operator |
"""
