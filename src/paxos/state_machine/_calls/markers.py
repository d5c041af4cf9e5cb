"""The commands that a leader appends for the comparison of replicas. Logs store these bytes.

Neither is a valid request, so no client can submit one, and neither changes any state.
"""

from typing import Final

ACKNOWLEDGMENT: Final = b"\0acknowledge all differences"
"""The command of `paxos acknowledge`, after whose entry the chain of digests restarts."""

COMPARISON: Final = b"\0compare all states"
"""The marker after whose entry each member reads its whole state, to compare it with the others."""
