"""Every message between nodes and clients, and the number of the protocol."""
