"""What a node needs from its process: the event loop, files and output."""
