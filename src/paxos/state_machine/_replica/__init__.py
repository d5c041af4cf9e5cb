"""One node's copy of a machine: it applies entries, and takes snapshots."""
