"""A class in memory and in SQLite, with safe and unsafe edits of its source."""

from typing import NamedTuple

COMMON = """
from enum import Enum
from typing import Annotated, ClassVar
from msgspec import Meta, Struct
from sqlite.earlier import ClassicSQLite
from paxos.state_machine import CommandError, Outbox, Since, Timers, TypedStateMachine
from paxos.state_machine import command, query

PRICE = 900

class Plan(Enum):
    BASIC = 1
    PRO = 2

class Account(Struct):
    cents: int
    grace: int = 7

def fee(months):
    return PRICE * months

class Billing({base}):
    runs_on_every_node = True
    timers: Timers
    mail: Outbox[str]
    # members
{storage}
    @command
    def enroll(self, user: str, plan: Plan) -> None:
        if self.get(user) is not None:
            raise CommandError("exists")
        self.put(user, 100 * plan.value)

    @command
    def renew(self, user: str, months: int) -> int:
        total = self.get(user) + fee(months)
        self.put(user, total)
        self.mail.put(user)
        self.timers.set(user, 3600, Billing.expire.call(user))
        return months

    @command
    def expire(self, user: str) -> None:
        self.put(user, 0)

    @command
    def move(self, source: str, target: str) -> None:
        self.put(target, self.get(source))

    @command
    def unused(self) -> int:
        return 1

    @query
    def balance(self, user: str) -> int:
        return self.get(user)
"""

IN_MEMORY = """
    version = 1
    accounts: dict[str, Account]
    spare: list[int]
    limit: int = 5

    def get(self, user):
        return self.accounts[user].cents if user in self.accounts else None

    def put(self, user, cents):
        self.accounts[user] = Account(cents)
"""

IN_SQLITE = """
    migrations = ["create table accounts(user primary key, cents); create table log(user)"]

    def get(self, user):
        rows = self.db.execute("select max(cents) from accounts where user = ?", [user])
        return rows.fetchone()[0]

    def put(self, user, cents):
        self.db.execute("replace into accounts(user, cents) values (?, ?)", [user, cents])
"""

SOURCES = {
    "memory": COMMON.format(base="TypedStateMachine", storage=IN_MEMORY),
    "sqlite": COMMON.format(base="ClassicSQLite", storage=IN_SQLITE),
}


class Edit(NamedTuple):
    replacements: dict[str, str]
    only: str = ""
    migration: str | None = None
    """The script of version 2, or None if the edit adds no version."""

    def applied_to(self, kind):
        source = SOURCES[kind]
        for old, new in self.replacements.items():
            assert old in source
            source = source.replace(old, new)
        if self.migration is not None:
            source = source.replace("version = 1", "version = 2")
            source = source.replace('log(user)"]', f'log(user)", {self.migration!r}]')
        return source


def member(*lines):
    return {"# members": "\n    ".join(lines)}


UNSAFE = {
    "constant": Edit({"900": "1200"}),
    "helper": Edit({"PRICE * months": "PRICE + months"}),
    "result": Edit({"return months": "return total"}),
    "delay of a timer": Edit({"3600": "7200"}),
    "job": Edit({"mail.put(user)": "mail.put(user.upper())"}),
    "new rejection": Edit({"is not None:": "is not None or user == 'bob':"}),
    "bug": Edit({"return months": "return months // 0"}),
    "randomness": Edit({"100 *": "__import__('secrets').randbits(50) *"}),
    "renamed command": Edit({"def renew": "def extend"}),
    "removed command of a timer": Edit({"@command\n    def expire": "def expire"}),
    "type of a parameter": Edit({"months: int": "months: float"}),
    "swapped parameters": Edit({"source: str, target: str": "target: str, source: str"}),
    "renamed timers": Edit({"timers": "alarms"}),
    "renamed attribute": Edit({"accounts": "users"}, "memory"),
    "removed attribute": Edit({"limit: int = 5": ""}, "memory"),
}

SAFE = {
    "nothing": Edit({}),
    "comment": Edit({"return 1": "return (1)  # one"}),
    "renamed parameter": Edit({"months": "count"}),
    "inlined helper": Edit({"+ fee(months)": "+ months * PRICE"}),
    "new enum member": Edit({"PRO = 2": "PRO = 2\n    TEAM = 3"}),
    "new query": Edit(member("@query", "def price(self) -> int: return PRICE")),
    "versioned command": Edit(
        member("@command(since=2)", "def close(self) -> None: ..."), migration=""
    ),
    "versioned parameter": Edit(
        {"months: int": "months: int, tip: Annotated[int, Since(2)] = 0"}, migration=""
    ),
    "versioned branch": Edit(
        {"+ fee(months)": "+ (1200 if self.active_version >= 2 else fee(months))"}, migration=""
    ),
}

MIGRATIONS = {
    "unique index": Edit({}, "sqlite", "create unique index i on accounts(user, cents)"),
    "failing": Edit({}, "sqlite", "create unique index i on accounts(cents)"),
    "edited": Edit({"key, cents": "key,  cents"}, "sqlite"),
}
