"""What a node reports about itself, to queries and over HTTP."""
