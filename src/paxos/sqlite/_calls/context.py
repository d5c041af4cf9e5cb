"""What a database needs from its machine."""

from collections.abc import Callable
from datetime import UTC, datetime
from typing import cast
from weakref import proxy

from paxos.state_machine._classic.journal import Journal
from paxos.state_machine._classic.undo import tracker_of
from paxos.state_machine._declarations.effects import Effects, effect_attributes, effects_of
from paxos.state_machine._disk.machine import DiskStateMachine, receipts_of
from paxos.state_machine._disk.receipts import Receipts
from paxos.state_machine._inspection.migration_methods import migration_limits


class Context:
    """It outlives each connection, and does not keep its machine alive."""

    def __init__(self, machine: object, check_file: Callable[[], None]) -> None:
        self.check_file = check_file
        """Starts a check for damage in the background."""

        self._machine = cast("DiskStateMachine", proxy(machine))
        self._effects = cast("Effects", proxy(effects_of(machine)))
        self._journal = cast("Journal", proxy(tracker_of(machine).journal))
        self._receipts = cast("Receipts", proxy(receipts_of(cast("DiskStateMachine", machine))))
        self._has_timers = any(it.jobs is None for it in effect_attributes(type(machine)))

    @property
    def is_revised(self) -> bool:
        """Whether the log has activated the revised rules."""
        return self._journal.has_revised_rules

    @property
    def has_version_8(self) -> bool:
        """Whether the log has activated version 8 of the objects."""
        return self._journal.has_version_8

    @property
    def is_plain_instance(self) -> bool:
        """Whether the machine runs outside of a replica, as in a unit test."""
        has_log = self._effects.clock is not None or self._journal.incidents is not None
        return self.is_revised and not has_log

    @property
    def has_records(self) -> bool:
        """Whether the log carries statements, and no longer calls."""
        return self._receipts.has_records

    @property
    def is_within_old_call(self) -> bool:
        """Whether a call in the log of an earlier release has begun, and has no result yet."""
        return self._receipts.is_within_call

    @property
    def last_version(self) -> int:
        """How many migrations the class has."""
        return self._machine.version

    def how_to_migrate(self) -> str:
        """Return how to run the migrations that the database lacks, or "" if it has all."""
        machine = self._machine
        if self.has_records and self._receipts.migrated < machine.version:
            return (
                f"The cluster has run only {self._receipts.migrated} of this code's "
                f"{machine.version} migrations. Once all nodes have this code, run `paxos activate "
                f"{machine.version}`"
            )
        if not self.is_plain_instance or machine.active_version >= machine.version:
            name = next(iter(migration_limits(machine)), "")
            return name and f"If the tables are out of date, call a migration, such as {name}"
        return (
            f"This instance has run only {machine.active_version} of its {machine.version} "
            "migrations. To run all, set `instance.active_version = instance.version`"
        )

    def now(self) -> datetime:
        """Return the log's time. A unit test that cannot set it gets the time that queries see."""
        if self.is_plain_instance and not self._has_timers:
            return datetime.now(UTC)
        return self._effects.log_time()

    def has_missing_files(self) -> bool:
        """Whether a file of the database was deleted, so that a new connection cannot read it."""
        return bool(self._receipts.storage.missing_files())

    def commit(self) -> None:
        """Commit the commands so far, unless the node may still refuse its replay."""
        if self._receipts.trust.may.commit:
            self._receipts.commit()
