"""The sans-I/O server and client of a replicated log."""
