"""The runtime's connections on a network that passes messages."""
