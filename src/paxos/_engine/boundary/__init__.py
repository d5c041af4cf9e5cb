"""How a log goes from calls, which every node runs, to records of their effects.

1. **Boundary.** The leader holds the calls of the class, asks whether the members' code allows
   records, and proposes a `Boundary`. If the code must stay classic, it proposes `KeepCalls`.
2. **Convert.** Each node that applies the boundary turns its state into a tree, and computes a
   digest (`state_machine/_once/switch.py`). Later calls in the log change nothing.
3. **Save.** It copies its old snapshot and log (`storage/classic_copy.py`), and takes a snapshot.
   Before that, a restart would replay the calls, and might get another digest.
4. **Report.** Only now does it tell the leader its digest.
5. **Seal.** Once a quorum agrees, the leader proposes a `Seal`, and records follow. A node with
   another digest stops at that entry.

The leader stores nothing: its successor asks again, and a repeated entry changes nothing.
"""
