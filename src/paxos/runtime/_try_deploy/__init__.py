"""Tries a deploy on a copy of a data directory, for `paxos try-deploy`."""
