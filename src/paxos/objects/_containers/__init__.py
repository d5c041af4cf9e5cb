"""Dicts, sets and counters, and the base class of all objects."""
