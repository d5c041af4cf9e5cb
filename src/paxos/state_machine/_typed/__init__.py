"""The state of a typed machine: its containers, versions and undo log."""
