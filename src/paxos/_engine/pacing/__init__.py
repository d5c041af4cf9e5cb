"""How long to wait, and how much to do at a time."""
