"""Commands that run once, on the leader. The log carries their effects.

The life of such a command:

1. **Evaluate.** The leader admits the call (`_engine/once/pipeline.py`). Its worker thread runs the
   command on a fork of the state (`_engine/once/evaluate.py`). That yields a `RecordStep`: the
   result, the changes, and the timers and jobs. The fork takes the changes at once, so the next
   command need not wait for the log.
2. **Record.** Consecutive steps form an `EffectRecord`, which names the step before its first
   (`records.py`).
3. **Propose.** The record goes into the log, in parts if it is large (`_engine/once/chain.py`).
4. **Apply.** Every node applies the steps to its tree, without the user's code (`applier.py`). A
   step changes nothing if its predecessor is not the last step that took effect, or if its cause
   no longer holds: its session has ended, its caller has lost a lock, or its timer was canceled.
5. **Reply.** The leader answers the callers of the steps that took effect. It runs the other calls
   again, on a new fork.

With a database, the fork is an open transaction, and a step carries SQL statements
(`_database/rows.py`). Applying it queues them for a worker thread.

So the body of a command may run more than once, but it takes effect exactly once.
"""
