"""`paxos lock` and `paxos locks`."""
