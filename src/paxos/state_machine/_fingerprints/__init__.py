"""Checksums of states, types and code, which nodes and deploys compare."""
