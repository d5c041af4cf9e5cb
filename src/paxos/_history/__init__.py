"""What exists only to read the data, or to replay the log entries, of earlier releases.

No log is ever converted, so an old entry must keep its effect on a member that lags or joins.
Current code calls this package only at the places below. The import contract `history` in
`pyproject.toml` lists their modules.

    module              holds                                     called
    ------------------  ----------------------------------------  --------------------------------
    rules               which rules a user's commands follow      by `follow_log`, the executor,
                        at each place in a log                    and whatever activates the rules
    running_rules       the same, for code without a journal      where a machine is made or run,
                                                                  and by its dicts and lists
    heap_checks         entries that left invalid heaps           when a command fails, and when a
                                                                  version is activated
    heap_repair         the state that such entries have built    after a replay, and for a backup
    sqlite_statistics   copies of a database with ANALYZE tables  when a copy is loaded or compared
    sqlite              the rules for the SQL of an old call      by `SQLiteStorage`, when the log
                                                                  has a call or a script to run
    call_receipts       the results that a database has stored    by `Receipts`, as a base class
    removed_apply       the check for calls that an override of   by the check of a replay, and by
                        `apply` was to run on a database          the executor before an old call
    logged_migrations   scripts that every node has run           when an entry has scripts
    objects             earlier versions of the shared objects    by `Objects`, as a base class,
                                                                  and for the flag of a new lease
    change_limits       their limits for the change history       when a change is recorded
    rolling_upgrade     what running beside 0.12.0 takes          after a handshake, and whatever
                                                                  activates the objects
    peer_disks          the first form of the file `peer-disks`   when that file is read
    celery              what earlier brokers have left            by the broker's store and worker
    scenario_behavior   what `behavior=N` selects in a scenario   when a log scenario is described
    scenario_stand_ins  the classes that earlier behaviors run    when a simulated node is built
    scenario_polls      long polls in earlier scenarios           when a scenario is parsed

`rules` sets switches in a machine's `Journal`, which timers and SQLite read. Their other side is
not only history: a log without shared objects cannot activate any rules, so it runs there today.

This file imports nothing, so each module can sit at the layer of its callers.
"""
