"""The guard of a connection that can also run the calls of old logs."""

from paxos.sqlite._guard import Guard

ClassicGuard = Guard
