"""The deterministic simulator, with virtual time, a scripted network and in-memory disks.

`cluster` is an in-memory cluster of real nodes that executes scenario commands, and `player` plays
a scenario file on it. `claims` lists the invariants, and `checked_cluster` checks them. `plan`
generates faults from a seed, `run` injects them, `campaign` runs thousands of seeds, and
`failure_report` shrinks a failing run.
"""
