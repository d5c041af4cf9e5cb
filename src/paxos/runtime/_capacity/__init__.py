"""Measures and reports the memory and disk space of a node. `_engine.capacity` decides."""
