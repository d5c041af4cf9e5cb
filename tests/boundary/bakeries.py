"""The classes of the stored fixtures. They must stay compatible with those."""

from paxos.state_machine import Outbox, Timers, TypedStateMachine, command, query


class Bakery(TypedStateMachine):
    loaves: list[str]
    kinds: set[str]
    timers: Timers
    mail: Outbox[str]

    @command
    def bake(self, kind: str, count: int) -> None:
        self.loaves += [f"{kind} {number}" for number in range(count)]
        self.kinds.add(kind)
        self.timers.set(kind, 600, Bakery.discard.call(kind))
        self.mail.put(kind)

    @command
    def discard(self, kind: str) -> None:
        self.kinds.remove(kind)
        del self.loaves[0]
        self.timers.cancel(kind)

    @command
    def discard_now(self, kind: str) -> None:
        self.timers.set(f"{kind} now", 0, Bakery.discard.call(kind))

    @query
    def summary(self) -> tuple[int, str, set[str]]:
        return len(self.loaves), self.loaves[0], self.kinds
