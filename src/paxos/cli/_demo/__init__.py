"""`paxos demo`: real processes agree while some of them are killed."""
