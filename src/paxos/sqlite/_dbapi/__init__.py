"""`connect`: a DB-API connection to the database of the running command or query, for ORMs.

An ORM keeps a connection for longer than a call, and may share it between threads. So a
`ScopedConnection` has only settings. Its transaction is a savepoint that the thread's `Scope` owns.

The modules `for_*` do what a connection cannot, such as resetting an ORM's own state after a call.
Each is imported only once the program has imported its ORM.
"""
