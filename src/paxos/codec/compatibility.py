"""The text of the wire protocol that is data, and how nodes of different releases work together.

Nodes and clients match the queries and refusals below byte for byte, so they can never change.

A node closes the connection when it receives an unknown message. So each addition to the protocol
takes a form that older nodes tolerate: a query that starts with a zero byte, which their state
machine refuses, or an empty snapshot offer, which they ignore. Anything else is sent only to a node
that has announced its support.

A release sends and understands each row from the one that introduced it.

| what | since | with an older node | decided in |
|---|---|---|---|
| `lost_disk` | 0.1.0 | before 0.4.0, it only logs the refusal | `engine.identity` |
| `stale_directory` | 0.2.0 | it does not check data directories | `engine.rollback_detection` |
| `LogGuestHandshake` | 0.2.0 | it cannot relay a client | `runtime._net.client_driver` |
| `APPLIED_BELOW_QUERY` | 0.3.0 | there is no online backup | `runtime._backup.create` |
| `STATE_DIGESTS_QUERY` | 0.3.0 | its state is not compared | `cli.status` |
| `NODE_METRICS_QUERY` | 0.3.0 | its load is not shown | `cli.status` |
| `LONG_POLL_PREFIX` | 0.3.0 | the client polls at intervals | `runtime.log_client` |
| `IDENTIFY_PREFIX` | 0.4.0 | the client assumes an empty `NodeInfo` | `engine.identity` |
| `KNOWS_ORIGINS` | 0.4.0 | a new cluster gets no origin | `engine.identity` |
| a larger default of `value_bytes` | 0.4.0 | large commands are declined | `OlderPeers` |
| a lineage in disk reports | 0.4.0 | both formats are sent | `engine.rollback_detection` |
| `EXTENDED_POLL_PREFIX` | 0.5.0 | it offers no poll timeout | `engine.poll_timeouts` |
| `FIRST_PROBE` and fragments | 0.5.0 | it gets whole entries | `engine.link` |
| `TimedSubmit` | 0.5.0 | it gets a plain `Submit` | `engine._client.caller` |
| `ForceMembers` | 0.5.0 | it treats every change as forced | `runtime.log_client` |
| `TRUST_PREFIX` | 0.6.0 | its CAs are not compared | `cli._status.trust` |
| `ENFORCES_ROLES` | 0.5.0 | the cluster accepts no tokens | `engine.access` |
| `ASK_FOR_REPORT` | 0.6.0 | a stopping node waits until its timeout | `engine._peers` |
| the metric `members_saved` | 0.7.0 | only the leader is awaited | `runtime._peers.member_wait` |
| `rpc.CLUSTER_FULL_PREFIX` | 0.7.0 | as the leader, it has no quota | `engine._capacity.quota` |
| an `Affiliation` | 0.7.0 | it is asked for its status | `engine._peers.cluster_guard` |
| `DetailedOutcome` | 0.8.0 | the client raises a plain `CommandError` | `state_machine.sessions` |
| `COMPARES_DIGESTS` | 0.8.0 | it gets no reports of digests | `engine._divergence.monitor` |
| a `Headroom`, after `COMPARES_DIGESTS` | 0.8.0 | it counts as having room | `engine._capacity` |
| `DIVERGENCE_QUERY` | 0.8.0 | it is not asked | `cli.status` |
| `AskToAcknowledge` | 0.8.0 | `paxos acknowledge` fails | `cli._divergence` |
| `OfferKind.CLOCK` | 0.9.0 | its wall clock is not compared | `engine._wall_clocks` |
| `OfferKind.UNREACHABLE` | 0.9.0 | as leader, it gets no report | `runtime._peers.reachability` |
| `OfferKind.WANT_COPY` | 0.9.0 | it is not asked for a copy | `engine._divergence.database` |
| `OfferKind.DATABASE` | 0.9.0 | it is not asked | `engine._database_checks` |
| `Migrate` | 0.9.0 | the leader logs a plain activation | `engine._database_checks` |
| `COMPARISON` | 0.11.0 | it applies the marker, but reads no state | `engine._divergence.markers` |
"""

from typing import Final

# Queries that the library answers itself. No query of a typed machine starts with a zero byte.

APPLIED_BELOW_QUERY: Final = b"\0applied below"
STATE_DIGESTS_QUERY: Final = b"\0digests of the whole state"

ACKNOWLEDGMENT: Final = b"\0acknowledge all differences"
"""The command of `paxos acknowledge`, after whose entry the chain of digests restarts.

It is not a valid request, so no client can submit it, and it changes no state in any release.
"""

COMPARISON: Final = b"\0compare all states"
"""The marker after whose entry each member reads its whole state, to compare it with the others.

Like `ACKNOWLEDGMENT`, it changes no state in any release. A leader before 0.11.0 declines it.
"""
