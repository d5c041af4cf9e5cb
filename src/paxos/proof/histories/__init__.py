"""Client histories, and a linearizability checker for them.

`history` defines operations and their file format, `sequential` defines how an object behaves with
a single client, and `linearizability` checks one against the other. Applications import the checker
from `paxos.proof.verify`.
"""
