"""The state as a tree of bytes. Nothing here runs a user's code."""
