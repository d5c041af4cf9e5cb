"""The connections of a node: those that it accepts, and its links to peers."""
