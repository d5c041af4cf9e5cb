"""A swarm test: each seed turns on a random subset of all features and mistakes.

    cd tests && TMPDIR=/dev/shm ../.venv/bin/python -m operations.swarm 0 2000

Real servers run a small shop, in memory or in SQLite, on the disks of `operations.disks`, in
virtual time. An operator performs a few actions, and follows the manual and the error messages.
After each action, every replica must agree with all that the clients were told: see `ledger.py`.
An error in a node's log, or a node that exits, fails the seed unless the action explains it.

| To add                       | Edit                                                      |
|------------------------------|-----------------------------------------------------------|
| a setting or size threshold  | `FEATURES` and `THRESHOLDS` in `features.py`              |
| something that a class does  | `FEATURES`, and lines with that tag in `shop.template`    |
| an unsafe edit               | `EDITS` in `bad_deploys.py`, and `shop.template`          |
| a change for `try-deploy`    | a table in `deploy_checks.py`, and `shop.template`        |
| an SQL statement             | `STATEMENTS` or `REFUSED` in `sql.py`                     |
| a fault or a procedure       | a function with `@action`, imported by `run.py`           |
| a bug that it must find      | a function with `@mutant` in `mutants.py`                 |
"""
