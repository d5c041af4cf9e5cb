"""The stages of grading, and the mix of faults in one run.

Each run draws its own probabilities, many of them 0 or 1 (swarm testing). A bug that needs the same
rare choice several times is then far more likely to show.
"""

from enum import IntEnum
from random import Random
from typing import NamedTuple

from paxos.workbench._cluster import VALUES

_DUELS = 0.15
"""The share of the runs in which two leaders take turns, and seldom hear from each other."""


class Stage(IntEnum):
    """Each stage adds one kind of fault to those of the earlier stages."""

    NO_FAULTS = 0
    LOSS = 1
    DELAY = 2
    DUPLICATES = 3
    CRASHES = 4

    @property
    def title(self) -> str:
        return self.name.lower().replace("_", " ")


class FaultMix(NamedTuple):
    """How the adversary behaves in one run. Each float is a probability."""

    loss: float  # a message within the leader's group is lost
    delay: float  # a late reply arrives when its recipient next expects one
    straggler: float  # other late messages arrive between two attempts
    duplicate: float
    crash: float
    disorder: float  # a random message arrives next, instead of the newest
    regroup: float  # a new phase reaches other nodes
    resume: float  # a leader continues its previous attempt
    request: float  # an attempt that finishes has a new request
    pipeline: float  # a leader gets a request as soon as it is elected
    burst: float  # many timeouts pass in silence
    avoid: float  # a decision stays hidden from the other nodes
    comeback: float  # the leader before the last one returns
    unfinished_attempts: tuple[int, ...]  # how many precede each attempt that finishes
    last_phases: tuple[int, ...]  # the phases in which one may stop
    last_recipients: tuple[int, ...]  # how many nodes its last phase may reach
    separates_rivals: bool = False
    finishes: bool = True  # if not, even those attempts are cut short
    distinct_values: int = len(VALUES)


def draw_rate(random: Random, stage: Stage, fault: Stage) -> float:
    """Return the probability of a fault in one run of a stage."""
    if fault > stage:
        return 0
    return random.choice((0.3, 0.6, 0.9) if fault is stage else (0, 0, 0.6))


def draw_plan(random: Random, stage: Stage, *, heals: bool) -> FaultMix:
    """Return a random plan, which emphasizes the fault that this stage adds."""
    choice = random.choice
    delay = draw_rate(random, stage, Stage.DELAY)
    # Unfinished attempts leave conflicting votes behind, and finished ones expose them.
    unfinished = [choice((0, 1, 1, 2, 2, 3)) for _ in range(choice((1, 1, 2)))]
    unfinished.append(choice((0, 0, 1)))
    plan = FaultMix(
        loss=choice((0, 0, 0, 0.15)),
        delay=delay,
        straggler=choice((0, delay)),
        duplicate=draw_rate(random, stage, Stage.DUPLICATES),
        crash=draw_rate(random, stage, Stage.CRASHES),
        disorder=choice((0, 0, 0, 0.5)),
        regroup=choice((0.1, 0.8)),
        resume=choice((0, 0.4, 0.9)),
        request=choice((0.3, 1, 1)),
        pipeline=choice((0, 0.5, 1)),
        burst=choice((0, 0, 0, 0, 0.7)),
        avoid=choice((0.6, 1, 1, 1)),
        comeback=choice((0, 0.9)),
        unfinished_attempts=tuple(unfinished),
        last_phases=choice(((2,), (1, 2), (1, 2, 2, 3))),
        last_recipients=(0, 0, 1, 1, 1, 2),
    )
    if heals and stage is not Stage.NO_FAULTS and choice((True, False)):
        # A new value often rescues a stuck cluster, so these clients only repeat their requests.
        return plan._replace(
            unfinished_attempts=(unfinished[0],), finishes=False, distinct_values=choice((1, 2))
        )
    if random.random() >= _DUELS:
        return plan
    return plan._replace(
        loss=0,
        disorder=0,
        resume=0,
        request=0.2,
        pipeline=1,
        comeback=1,
        unfinished_attempts=(2, 0),
        last_phases=(2,),
        last_recipients=choice(((0,), (1,))),
        separates_rivals=True,
    )
