"""A local copy of a dict: its entries, the task that updates them, and the mapping on top."""
