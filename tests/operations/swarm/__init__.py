"""A swarm test: each seed turns on a random subset of all features and mistakes.

    cd tests && TMPDIR=/dev/shm ../.venv/bin/python -m operations.swarm 0 2000

Real servers run a small shop, in memory or in SQLite, on the disks of `operations.disks`, in
virtual time. An operator performs a few actions, and follows the manual and the error messages.
After each action, every replica must agree with all that the clients were told: see `ledger.py`.
An error in a node's log, or a node that exits, fails the seed unless the action explains it.

The most common class runs once. It uses the clock, `uuid4`, and either sets and Pydantic or SQL,
also through peewee. It is edited between restarts. Some seeds begin with a classic class, and cross
the boundary. Its checks:

- Every acknowledged result stays true, all nodes hold the same bytes, and none raises an alarm.
- An edit or a rollback needs only restarts. An undeclared rename or a new type is refused.
- A command takes effect once, even if it is slow or large, and its leader fails. An endless one
  fails, and delays no shared object.
- `on_new_cluster` takes effect once after each restore.

The checks of all classes, of which those about replays and differences need a classic one:

- Each replica and restored backup has every acknowledged order once, with its price, its timer and
  its job.
- Each node's sessions, with their totals and indexes, are the same after a round trip through a
  snapshot.
- A restart refuses an edit that changes a replayed call's result, its timer or job, or a sampled
  state. Going back to the old code then works.
- A version is not activated while a member lacks either its class or its objects.
- After an upgrade from a real earlier release, a quorum serves, and a member that lags recovers.
- An outvoted node does not spread its state, and with `stop_serving` does not serve, even after a
  restart.
- `paxos status --compare` fails exactly if replicas differ, at any size.
- A message about a difference has at most 60 words.
- No node logs an error or refuses to start without a cause, and each remedy ends its alarm.
- `try-deploy` refuses no safe edit, and approves none that changes a replayed call.
- A timer fires once, never early, and not after it was canceled, replaced or undone. A failed job
  is retried after its delay.
- Random SQL has the same results and rows as in plain `sqlite3`, on every replica and after a
  restore. Refused SQL undoes its command.
- New data is refused once no quorum has headroom, and not before. Urgent writes stop at the
  reserve. Deletes still work, and writes then resume.
- No measurement reports more room than the node has, however far it is from a limit.
- Each commit of a database has the count and the receipts of its commands.
- An isolated node serves no stale read, and a watched query never goes back in time.
- Beside a sick host, a new client's write succeeds within 30 seconds, with an election timeout of
  one second.

| To add                       | Edit                                                      |
|------------------------------|-----------------------------------------------------------|
| a setting or size threshold  | `FEATURES` and `THRESHOLDS` in `features.py`              |
| something that a class does  | `FEATURES`, and lines with that tag in `shop.template`    |
| an edit of a natural class   | `EDITS` in `edits.py`, and `shop.template`                |
| an unsafe classic edit       | `EDITS` in `bad_deploys.py`, and `shop.template`          |
| a change for `try-deploy`    | a table in `deploy_checks.py`, and `shop.template`        |
| an SQL statement             | `STATEMENTS` or `REFUSED` in `sql.py`                     |
| a fault or a procedure       | a function with `@action`, imported by `run.py`           |
| a bug that it must find      | a function with `@mutant` in `mutants.py`                 |
"""
