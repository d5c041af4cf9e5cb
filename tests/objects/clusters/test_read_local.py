"""`read_local` reads the replica of the node in this process."""

import pytest

from paxos.objects import MisuseError, UnreachableError
from paxos.state_machine import TypedStateMachine, command
from paxos.state_machine._classes.key_values import KeyValues
from paxos.testing import LocalCluster
from runtime.log_loopback import Ledger


@pytest.fixture
def cluster():
    with LocalCluster(machine=Ledger) as cluster:
        yield cluster


def follower_of(cluster):
    return min(set(cluster.running) - {cluster.leader})


def count_tea(ledger):
    return ledger.count("tea")


def test_a_follower_sees_each_acknowledged_write(cluster):
    follower = cluster.program(follower_of(cluster))
    for _ in range(5):
        count = cluster.call(Ledger.add.call("tea"))
        assert follower.read_local(Ledger, count_tea) == count


def test_an_isolated_node_allows_only_stale_reads(cluster):
    name = follower_of(cluster)
    cluster.cut(name)
    cluster.call(Ledger.add.call("tea"))
    assert cluster.program(name).read_local(Ledger, count_tea, stale=True) == 0
    with pytest.raises(UnreachableError):
        cluster.program(name).read_local(Ledger, count_tea, timeout=1)


def test_each_mistake_names_its_remedy(cluster):
    async def count_later(ledger):
        return count_tea(ledger)

    with pytest.raises(MisuseError, match="open the cluster with `join`"):
        cluster.read_local(Ledger, count_tea)
    with pytest.raises(MisuseError, match="pass machine=KeyValues"):
        cluster.program("A").read_local(KeyValues, repr)
    with pytest.raises(MisuseError, match="without `async`"):
        cluster.program("A").read_local(Ledger, count_later)


class Game(TypedStateMachine):
    scores: list[int]

    @command
    def play(self, scores: list[int]) -> None:
        self.scores += scores


@pytest.mark.parametrize("size", [3, 3000])
def test_a_function_cannot_change_the_state_or_return_a_view_of_it(size):
    scores = list(range(size, 0, -1))

    def best(game):
        game.scores.sort()
        return game.scores[-1]

    with LocalCluster(Game) as cluster:
        cluster.call(Game.play.call(scores))
        node = cluster.program("B")
        assert node.read_local(Game, best) == size
        (found,) = node.read_local(Game, lambda game: [game.scores])
        cluster.call(Game.play.call([0]))
        assert (type(found), found) == (list, scores)
