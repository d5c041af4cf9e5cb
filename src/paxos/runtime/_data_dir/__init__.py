"""The files of a node's data directory."""
