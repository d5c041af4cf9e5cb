"""Tries to prove one class in a small cluster."""

from paxos.proof.induction.prover import Settings, prove
from paxos.proof.rules.breakage import Breakage
from paxos.quorum import Quorums


def failure_of(kind, members="A"):
    settings = Settings(finds_example=False)
    return prove(Quorums.majority(members), Breakage((kind,)), settings).failure


def name_of(parameter):
    return getattr(parameter, "__name__", "")
