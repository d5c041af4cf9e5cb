"""Machines whose state is in a database, with their receipts and migrations. No I/O."""
