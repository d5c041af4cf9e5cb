"""Generates the faults of a run from partitions alone, without assuming that there are phases.

A run is a series of *episodes*. In each, a bare majority is cut off from the rest, and one of its
nodes times out until the others react. Their messages travel in *hops*. After a random hop, the
partition may move, and leave whichever node spoke last with other neighbors, or in a minority.
Messages that cross a partition stay in flight, and may arrive in a later episode.
"""

from itertools import product
from random import Random
from typing import NamedTuple

from paxos.workbench._cluster import VALUES, MessageID, ProcessCluster
from paxos.workbench._links import Links
from paxos.workbench._plan import Stage, draw_rate

_MAX_STEPS = 300
_MAX_HOPS = 12
_MAX_LATE = 4
_MAX_CONVERSATIONS = 3
_LONGEST_TIMEOUT = 20


class _Mix(NamedTuple):
    """How the episodes of one run go. Each float is a probability."""

    late: float  # old messages arrive
    duplicate: float
    crash: float
    strand: float  # the partition moves, and leaves a minority
    regroup: float  # otherwise, it moves and leaves another majority
    mute: float  # a stranded node does not even reach itself
    leak: float  # it reaches one more node, but does not hear its replies
    comeback: float  # the node of the episode before the last one returns
    separate: float  # the node of the last episode is cut off
    resume: float  # an episode begins with the messages that a partition has held back
    request: float  # an episode begins with a request
    rival: float  # other nodes time out too
    hops: tuple[int, ...]  # after how many the partition may move
    backlogs: tuple[int, ...]  # how many requests may arrive at that moment


def _draw_mix(random: Random, stage: Stage, *, heals: bool) -> _Mix:
    choice = random.choice
    mix = _Mix(
        late=draw_rate(random, stage, Stage.DELAY),
        duplicate=draw_rate(random, stage, Stage.DUPLICATES),
        crash=draw_rate(random, stage, Stage.CRASHES),
        strand=choice((0.4, 0.6, 0.8)),
        regroup=choice((0, 0.5, 1)),
        mute=choice((0, 0.5, 0.9)),
        leak=choice((0, 0.3, 0.6)),
        comeback=choice((0, 0.5, 0.9)),
        separate=choice((0, 0.5, 1)),
        resume=choice((0, 0.3, 0.8)),
        request=choice((0.2, 1, 1)),
        rival=choice((0, 0, 0.4)),
        hops=choice(((2,), (2,), (1, 2), (1, 2), (2, 3), (1, 2, 3, 4, 5))),
        backlogs=choice(((0, 1), (1,), (0, 1, 2, 3))),
    )
    # Some patterns need so many choices to agree that chance would seldom produce them.
    orderly = mix._replace(leak=0, rival=0, comeback=0.9, hops=choice(((2,), (2,), (2, 3))))
    # Two nodes take turns, and never hear from each other.
    duel = orderly._replace(
        strand=0.65, regroup=0, mute=0, separate=1, resume=0, backlogs=(0, 1, 1, 2, 3)
    )
    # One node displaces another, whose messages arrive afterward.
    overtaking = orderly._replace(strand=0.5, regroup=1, mute=0.9, separate=0, resume=0.9)
    # A node returns, and gets the replies that it has missed.
    echo = duel._replace(strand=0.85, mute=0.5, leak=0.5, separate=0.3, request=1, backlogs=(0, 1))
    if heals:  # progress is hardest after unfinished work
        return choice((mix, duel._replace(strand=0.95, hops=(2,), backlogs=(1, 1, 2, 3))))
    return choice((mix, mix, duel, overtaking, echo))


class Episodes:
    """Drives a cluster through one run, up to the point where the network heals."""

    def __init__(self, cluster: ProcessCluster, stage: Stage, *, heals: bool) -> None:
        self._cluster = cluster
        self._stage = stage
        self._heals = heals
        self._random = Random(f"episodes {stage} {cluster.seed}")  # noqa: S311 - a simulation
        self._mix = _draw_mix(self._random, stage, heals=heals)
        self._requests = 0
        # A new value often rescues a stuck cluster, so some clients only repeat their request.
        self._distinct_values = 1 if heals and self._happens(0.25) else len(VALUES)
        self._links = Links(cluster, stage)
        self._speakers = self._random.sample(cluster.names, 2)
        """For each episode, the last node that sent to several others: probably a leader."""

        self._group: list[str] = []
        self._open: set[tuple[str, str]] = set()
        """The links that work, as sender and recipient. Most are within the group."""

        self._next_hop: list[MessageID] = []
        self._held: list[MessageID] = []
        """The messages that a partition has stopped."""

        self._replies: dict[tuple[str, str], list[MessageID]] = {}
        """All replies, by their recipient and the kind of message that they answer."""

        self._slots = 0
        """How many slots were decided before this episode."""

        self._decider: str | None = None
        """The last node to decide a slot first. It would tell the others, and hide their bugs."""

    def play(self) -> None:
        """Perform the steps. Raises `Failure` if one of them fails."""
        cluster = self._cluster
        if self._happens(0.3 if self._heals else 0.7):
            self._ask_each_node_alone()
        # After many elections, even a correct node could need too long to catch up.
        count = self._random.choice((1, 2, 2, 3)) if self._heals else self._random.randint(4, 7)
        for _ in range(count):
            self._begin_episode()
            self._play_episode()
            if self._is_over and self._happens(0.2):  # an established leader is cut off too
                self._slots = len(cluster.first_decisions)
                self._move_partition(is_stranded=True)
        cluster.do("drop all")
        if self._stage is Stage.CRASHES:
            self._reboot_each(self._random.choice((0, 0.5, 1)))
            self._lose_a_minority()

    def _reboot_each(self, probability: float) -> None:
        for name in self._cluster.names:
            if self._happens(probability):
                self._cluster.do("crash", name)
                self._cluster.do("restart", name)

    def _lose_a_minority(self) -> None:
        cluster = self._cluster
        names = self._random.sample(cluster.names, len(cluster.names))
        if self._happens(0.6):  # the last speakers differ most, and must now agree
            names.sort(key=lambda name: name not in self._speakers[-2:])
        for name in names[cluster.majority :]:
            cluster.do("crash", name)

    def _happens(self, probability: float) -> bool:
        return self._random.random() < probability

    @property
    def _is_over(self) -> bool:
        """Whether this episode has decided a new slot, or the run is long enough."""
        cluster = self._cluster
        return len(cluster.first_decisions) > self._slots or len(cluster.steps) >= _MAX_STEPS

    def _ask_each_node_alone(self) -> None:
        """Nodes that share their requests would otherwise all want the same value."""
        for name in self._random.sample(self._cluster.names, len(self._cluster.names)):
            self._speakers.append(name)
            self._connect([name])
            self._request()
            self._talk(_MAX_HOPS)
        self._held.clear()

    def _begin_episode(self) -> None:
        """Crash nodes, and choose the next speaker and its group."""
        cluster = self._cluster
        self._reboot_each(self._mix.crash * 0.6)
        self._held += self._next_hop
        self._next_hop = self._links.take_new()
        self._slots = len(cluster.first_decisions)
        *_, earlier, last = self._speakers
        names = self._random.sample(cluster.names, len(cluster.names))
        if self._happens(self._mix.comeback):
            names.sort(key=lambda name: name != earlier)
        if names[0] == last and self._happens(0.7):
            names.reverse()
        if self._happens(self._mix.separate):
            names.sort(key=lambda name: name == last)
        elif self._happens(0.7):
            names[1:] = sorted(names[1:], key=lambda name: name != last)
        if self._happens(0.85):
            names.sort(key=lambda name: name == self._decider)
        self._speakers.append(names[0])
        size = cluster.majority
        if len(names) > 3 and self._happens(0.3):
            size -= 1  # a minority, which must get nowhere
        self._connect(names[:size])

    def _connect(self, group: list[str]) -> None:
        self._group = group
        self._open = set(product(group, group))

    def _play_episode(self) -> None:
        mix = self._mix
        # After a decision, a majority must finish its work to contradict it.
        is_stranded = self._happens(mix.strand / 2 if self._slots else mix.strand)
        moves = is_stranded or self._happens(mix.regroup)
        hops = self._random.choice(mix.hops) if moves else _MAX_HOPS
        if self._happens(mix.resume if self._slots else mix.resume / 4):
            self._next_hop += self._held
            self._held = []
            self._talk(_MAX_HOPS)
        if self._happens(mix.rival):
            self._wake_rivals()
        if self._happens(mix.request):
            self._request()
        for _ in range(_MAX_CONVERSATIONS):
            self._start_conversation()
            self._talk(hops - 1)
            if self._is_over:
                return
            if moves and (self._next_hop or self._happens(0.1)):
                self._move_partition(is_stranded=is_stranded)
                if is_stranded:
                    return
                moves = False
                hops = _MAX_HOPS
            elif self._happens(0.7):
                self._request()

    def _wake_rivals(self) -> None:
        """Let another node time out, or the whole group, as a failure detector may require."""
        if self._happens(0.7):
            self._cluster.do("wait", self._random.choice(self._cluster.names))
        elif not self._heals:
            ticks = self._random.choice((4, 8, _LONGEST_TIMEOUT))
            for name in self._group:
                self._cluster.do("timeout", name, ticks=ticks)
        self._held += self._links.take_new()

    def _request(self) -> None:
        cluster = self._cluster
        if not self._is_over:
            number = self._requests % self._distinct_values
            self._requests += 1
            value = VALUES[(cluster.seed + number) % len(VALUES)]
            cluster.do("request", self._speakers[-1], value=value)
            self._collect()

    def _start_conversation(self) -> None:
        """Let the speaker time out until a message causes another one. That is the first hop."""
        name = self._speakers[-1]
        ticks = 0
        self._talk(1)
        while not self._next_hop and not self._is_over and ticks < _LONGEST_TIMEOUT:
            self._cluster.do("wait", name)
            ticks += self._cluster.steps[-1].ticks
            self._collect()
            self._talk(1)

    def _move_partition(self, *, is_stranded: bool) -> None:
        """Give the speaker other neighbors and more requests, and let it go on."""
        cluster = self._cluster
        speaker = self._speakers[-1]
        others = [name for name in cluster.names if name != speaker]
        self._random.shuffle(others)
        size = self._random.randrange(1, cluster.majority)
        if not is_stranded:
            others.sort(key=lambda name: name in self._group)
            size = cluster.majority
        self._connect([speaker, *others][:size])
        chance = self._random.random()  # one for both, so that few nodes are reached
        if is_stranded and chance < self._mix.mute:
            self._open.remove((speaker, speaker))
        if is_stranded and chance < self._mix.leak:
            self._open.add((speaker, others[-1]))
        for _ in range(self._random.choice(self._mix.backlogs)):
            self._request()
        self._talk(_MAX_HOPS)

    def _talk(self, hops: int) -> None:
        """Deliver the messages within the group, then those that they cause, and so on."""
        for _ in range(hops):
            messages = self._next_hop
            if not messages:
                return
            self._next_hop = []
            senders = self._random.sample(self._cluster.names, len(self._cluster.names))
            messages.sort(key=lambda id: senders.index(id.sender))
            for id in messages:
                if self._is_over or (id.sender, id.recipient) not in self._open:
                    self._held.append(id)
                elif id in self._cluster.in_flight:
                    self._deliver(id)
                    if self._happens(self._mix.duplicate / 2):
                        self._deliver(id)

    def _deliver(self, id: MessageID) -> None:
        if self._is_over or not self._links.deliver(id):
            return
        if len(self._cluster.first_decisions) > self._slots:
            self._decider = id.recipient
            self._links.take_new()  # they would spread the decision, so they are lost
            return
        replies = [new for new in self._collect() if new.recipient == id.sender]
        self._replies.setdefault((id.sender, id.kind), []).extend(replies)

    def _collect(self) -> list[MessageID]:
        """Add the messages of the last step to the next hop, and return them."""
        new = self._links.take_new()
        self._next_hop += new
        if len(new) > 1 and len({id.recipient for id in new}) > 1:
            self._speakers[-1] = new[0].sender
            self._deliver_old_replies(new[0])
        return new

    def _deliver_old_replies(self, question: MessageID) -> None:
        """Replies to an earlier message of the same kind are most confusing right now."""
        key = question.sender, question.kind
        replies = self._replies.pop(key, [])  # so that none of them triggers itself
        old = [id for id in replies if id not in self._next_hop]
        if not self._happens(self._mix.duplicate):
            old = [id for id in old if id in self._cluster.in_flight]
        if self._happens(max(self._mix.late, self._mix.duplicate)):
            for id in old[-_MAX_LATE:]:
                self._deliver(id)
        self._replies[key] = replies
