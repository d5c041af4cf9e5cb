"""`paxos status`: asks the nodes for their status, and shows their replies and problems."""
