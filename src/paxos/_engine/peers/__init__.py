"""Which peers may talk to a node, and whether it may serve clients. No I/O.

A connection carries messages in one direction, and its recipient judges it. From the handshake to
the first vote:

1. The peer sends its handshake. `_engine.access.authentication` checks its cluster's name and its
   certificate, as for a client.
2. The handshake has the peer's *affiliation*: the random values that show which cluster it belongs
   to (`affiliation`).
3. `PeerGate.screen` (`gate`) compares that with this node's own affiliation (`cluster_guard`), by
   the tables in `rules`. A joining node has none until it has saved a *binding*: its choice of a
   cluster, from the answers of the nodes in its cluster file.
4. `PeerGate.admit` checks the peer's incarnation and settings again, by the same tables, and the
   service learns that the peer is connected.
5. The peer reports its *lineage*: which run of its node wrote which part of its write-ahead log.
   `_engine.cluster.rollback_detection` refuses a data directory that is an old copy. A node that
   stops cleanly exchanges these reports once more (`last_reports`).
6. `PeerGate.inputs` passes the peer's messages to the service. It does not wait for the report:
   the sender puts that first. A vote counts only if the peer is a member in that slot.

Two findings take a connection off this path:

- A *succession* is the replacement of a member by a new data directory with the same node ID
  (`succession`). Until this node has learned of it from the log, only the successor's decisions
  pass, and not its votes.
- A *dispute* is a peer's claim that it knows another data directory under this node's ID, so that
  this node may be in a second cluster (`disputes`).

`standing` collects such findings about this node, and decides which calls of clients it serves.
"""
