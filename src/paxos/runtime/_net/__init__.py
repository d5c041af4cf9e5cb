"""TCP connections to peers and clients."""
