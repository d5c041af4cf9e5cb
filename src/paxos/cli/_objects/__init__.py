"""`paxos objects`, with its dumps."""
