"""Detects when the same log produces different results. No I/O.

Paxos makes all nodes agree on the entries. Their states still differ if a classic machine is not
deterministic or was edited, or if a database is damaged. A node never guesses which side is right:

- If its replay differs from its own first run, it does not start.
- If a quorum outvotes it, it stops serving and leading, and keeps voting.
- If it is known to differ, only `paxos repair` replaces its state.

| File | Contents |
|---|---|
| `first_run` | what a node records about the first run of each entry |
| `unsaved` | what it has yet to add to that |
| `replay` | the comparison of a replay with that |
| `comparison` | the comparison with peers, and its messages |
| `sampler` | when a state is small enough to compare between snapshots |
| `markers` | the comparison of whole states, on request |
| `scanner`, `scans` | the comparison of a database's rows |
| `observer` | the events of the replica that feed these comparisons |
| `monitor` | when a running node writes and compares, and what it reports |
| `world` | the I/O that it needs |
| `verdict` | what a node remembers once it is known to differ |
| `containment` | what follows from that, and what ends it |
| `findings` | how a difference is described to the operator |
"""
