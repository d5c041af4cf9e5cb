"""The simulator for single-decree Paxos: its nodes, its workload and its invariant checker."""
