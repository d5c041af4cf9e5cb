"""`join`, `connect`, and what all calls of a client share."""
