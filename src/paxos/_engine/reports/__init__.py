"""What a node tells its operator."""
