"""Checks and queries the other nodes of a cluster. `engine._peers` decides whom to admit."""
