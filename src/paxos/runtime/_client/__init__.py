"""The client of a replicated log."""
