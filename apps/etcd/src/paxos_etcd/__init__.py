"""An etcd-compatible store, built on the public API of Plain Paxos. See README.md for a tour."""
