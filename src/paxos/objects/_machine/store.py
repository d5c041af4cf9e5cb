"""Names that have moved, until their importers follow."""

from paxos.objects._machine.state import LARGEST, ONLY, digest_of, fingerprint

__all__ = ["LARGEST", "ONLY", "digest_of", "fingerprint"]
