"""Tries every deploy of an edited class, on real servers in virtual time.

    cd tests && export TMPDIR=/dev/shm
    ../.venv/bin/python -m operations.deploys --strength 2         # each pair of values
    ../.venv/bin/python -m operations.deploys --share 50 --only edit=fixes,rejects state=sqlite
    ../.venv/bin/python -m operations.deploys -v fixes-memory-together-same-stop-calm-back-ready-no

A supervisor restarts each node that exits, and the deploy continues despite alarms. Then an
operator follows the messages. Only the clients' record decides whether a run passes.

| File          | Subject                                                      |
|---------------|--------------------------------------------------------------|
| `plans.py`    | the rows, their values, and the combinations that can happen |
| `covers.py`   | few plans that contain each combination of any N values      |
| `app.py`      | the class, and its edits                                     |
| `site.py`     | the processes, their supervisor, and `paxos status`          |
| `clients.py`  | the calls, and the record of what was acknowledged           |
| `rollout.py`  | the steps of a plan, and the checks between them             |
| `operator.py` | the way back to a working cluster                            |
| `messages.py` | what the operator understands of a message                   |
"""
