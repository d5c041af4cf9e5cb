"""Replays the calls of a class with a database, from when its Python ran on every node.

Chosen entries depend on all of this, so never change its effects. `SQLiteStorage` imports it at the
first such entry, and drops it at the boundary. Begin with `calls`.
"""
