"""Checks and queries the other nodes of a cluster. `_engine.peers` decides whom to admit."""
