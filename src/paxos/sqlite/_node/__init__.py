"""`SQLiteStateMachine`, and its database as the storage of a node."""
