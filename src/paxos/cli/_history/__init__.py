"""`paxos history`: who has changed what, and when."""
