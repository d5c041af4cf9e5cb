"""A client's lease, and the locks, queue items and ephemeral keys that depend on it."""
