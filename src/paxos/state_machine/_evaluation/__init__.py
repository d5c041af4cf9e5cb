"""Runs the commands and queries of a class on a tree of bytes, and finds what they change."""
