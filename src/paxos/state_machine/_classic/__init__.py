"""Machines that run on every node: containers with undo, and snapshots in parts."""
