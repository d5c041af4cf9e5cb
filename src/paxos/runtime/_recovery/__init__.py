"""Rebuilds a node's state from its data directory, and keeps what it gives up."""
