"""The client of a log: `Caller`, and the parts that only it uses. No I/O."""
