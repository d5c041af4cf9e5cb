"""The sans-I/O server and client that run a state machine on a replicated log."""
