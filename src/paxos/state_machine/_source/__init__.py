"""Reads the source and the bytecode of a user's class."""
