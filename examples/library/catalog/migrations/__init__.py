"""Ordinary migrations. `Library.migrate` runs them on the leader."""
