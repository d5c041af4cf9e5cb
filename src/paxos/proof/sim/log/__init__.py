"""The simulator for a replicated log: servers, clients, an administrator and faults.

Each server runs production code: the log's machine, its store on a simulated disk, and a replicated
key-value store. `plan` generates a run from a seed, `workload` runs the clients and checks progress
after the last fault, and `checker` checks each effect.
"""
