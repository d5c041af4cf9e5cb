"""The state of a run in the lab, and what can be derived from it."""
