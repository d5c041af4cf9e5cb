"""A node's work on its disk: snapshots, and the upkeep of a database."""
