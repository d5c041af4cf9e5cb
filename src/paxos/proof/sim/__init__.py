"""The deterministic simulator, with virtual time, a scripted network and in-memory disks.

A *stage* (`stage`) is an in-memory cluster of real nodes that executes scenario commands. `player`
plays a scenario file on a stage, and `judge` checks the invariants. `swarm` generates faults from a
seed, `run` injects them, `campaign` runs thousands of seeds, and `finding` shrinks a failing run.
"""
