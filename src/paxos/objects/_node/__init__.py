"""What a node runs around the objects: a user's machine, and the log's clock."""
