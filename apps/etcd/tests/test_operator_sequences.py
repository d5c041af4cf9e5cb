"""Random sequences of an operator's acts on real processes, with stale and missing flags.

PAXOS_SEQUENCES, PAXOS_STEPS and PAXOS_SEED select a larger or another run.
"""

import os
import random
from contextlib import ExitStack, closing

from hypothesis import HealthCheck, Phase, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
    run_state_machine_as_test,
)

from etcd_cluster import eventually
from etcd_operator import NAMES, TOKEN, Operator, Writer, needs_etcdctl

SEED = int(os.environ.get("PAXOS_SEED", "0"))
SEQUENCES = int(os.environ.get("PAXOS_SEQUENCES", "2"))
STEPS = int(os.environ.get("PAXOS_STEPS", "2"))

randoms = st.randoms(use_true_random=True)


class Acts(RuleBasedStateMachine):
    def __init__(self, root):
        super().__init__()
        self.stack = ExitStack()
        self.operator = self.stack.enter_context(closing(Operator(root)))
        self.writer = self.stack.enter_context(closing(Writer(self.operator)))
        self.lists = []
        """Every --initial-cluster that was ever right."""

    def teardown(self):
        self.stack.close()

    def stale_flags(self, rng, name):
        choices = [
            [rng.choice(self.lists), self.operator.initial_cluster([name])],
            [TOKEN, "--initial-cluster-token=another"],
            ["--initial-cluster-state=new", "--initial-cluster-state=existing"],
        ]
        return [rng.choice(flags) for flags in choices if rng.random() < 0.7]

    @initialize(size=st.sampled_from([3, 1, 2]))
    def bootstrap(self, size):
        self.operator.bootstrap(NAMES[:size])

    @invariant()
    def one_cluster_has_every_acknowledged_write(self):
        self.operator.check(self.writer.so_far())
        self.lists.append(self.operator.initial_cluster(self.operator.members))

    @precondition(lambda self: len(self.operator.members) < len(NAMES))
    @rule(rng=randoms, learner=st.booleans(), elsewhere=st.booleans())
    def add(self, rng, learner, elsewhere):
        operator = self.operator
        name = rng.choice([it for it in NAMES if it not in operator.members])
        operator.wipe(name)
        if elsewhere:
            operator.peer_urls[name] = f"http://{operator.new_address()}"
        operator.add(name, learner=learner)

    @precondition(lambda self: len(self.operator.members) > 1)
    @rule(rng=randoms, is_down=st.booleans())
    def remove_and_start_again(self, rng, is_down):
        operator = self.operator
        name = rng.choice(operator.members)
        if is_down and len(operator.members) > 2:
            operator.kill(name)
        operator.remove(name)
        operator.start(name, *self.stale_flags(rng, name))
        assert "permanently removed" in operator.last_words(name)

    @precondition(lambda self: len(self.operator.members) > 2)
    @rule(rng=randoms, knows_peers=st.booleans())
    def lose_a_disk_and_follow_the_refusal(self, rng, knows_peers):
        operator = self.operator
        name = rng.choice(operator.members)
        operator.wipe(name)
        listed = operator.members if knows_peers else [name]
        operator.start(name, operator.initial_cluster(listed), TOKEN)
        assert "run `etcdctl member remove`" in operator.last_words(name)
        operator.remove(name)
        operator.add(name)

    @rule(rng=randoms)
    def crash_and_restart(self, rng):
        operator = self.operator
        names = rng.sample(operator.members, rng.randint(1, len(operator.members)))
        operator.kill(*names)
        for name in names:
            if rng.random() < 0.3:
                listen = f"--listen=127.0.0.1:{operator[name].port}"
                operator.spawn(name, [f"--data-dir={name}.etcd", listen])
            else:
                operator.start(name, *self.stale_flags(rng, name))
        operator.wait_for(*names)

    @rule(rng=randoms)
    def move_a_member(self, rng):
        operator = self.operator
        name = rng.choice(operator.members)
        url = f"http://{operator.new_address()}"
        operator.etcdctl("member", "update", operator.id_of(name), f"--peer-urls={url}")
        operator.peer_urls[name] = url
        operator.start(name, *self.stale_flags(rng, name))
        operator.wait_for(name)

    @rule(rng=randoms)
    def move_the_leader(self, rng):
        self.operator.move_leader(rng.choice(self.operator.members))

    @rule(rng=randoms)
    def restore_and_start_an_old_node(self, rng):
        operator = self.operator
        before_snapshot = self.writer.so_far()
        operator.etcdctl("snapshot", "save", "snapshot.db", through=[rng.choice(operator.members)])
        names = rng.sample(NAMES, rng.randint(1, 3))
        # Without a quorum of its own, an old node must not get one from the restored nodes.
        old = [it for it in operator.members if it not in names and len(operator.members) > 1][:1]
        operator.kill(*NAMES)
        operator.wipe(*names)
        operator.restore(names, *self.stale_flags(rng, names[0]))
        self.writer.acknowledged = before_snapshot
        for name in old:
            operator.start(name, operator.initial_cluster([*names, name]), TOKEN)
            eventually(lambda name=name: operator[name].page("/livez"))
            operator.check(self.writer.so_far())
            assert "leader" not in operator[name]("maintenance/status")
            operator.kill(name)


@needs_etcdctl
def test_no_sequence_splits_the_cluster_or_loses_a_write(tmp_path_factory):
    print("seed", SEED)  # noqa: T201 - pytest shows it after a failure
    options = settings(
        max_examples=SEQUENCES,
        stateful_step_count=STEPS,
        phases=[Phase.generate],
        deadline=None,
        database=None,
        suppress_health_check=list(HealthCheck),
    )
    new_acts = seed(SEED)(lambda: Acts(tmp_path_factory.mktemp("sequence")))
    run_state_machine_as_test(new_acts, settings=options)


@needs_etcdctl
def test_all_operations_work_in_a_random_order(tmp_path):
    """The first examples of Hypothesis are short, and repeat one act."""
    print("seed", SEED)  # noqa: T201 - pytest shows it after a failure
    rng = random.Random(SEED)
    acts = Acts(tmp_path)

    def coin():
        return rng.random() < 0.5

    steps = [  # with the number of members that each needs
        (2, lambda: acts.remove_and_start_again(rng, is_down=coin())),
        (3, lambda: acts.lose_a_disk_and_follow_the_refusal(rng, knows_peers=coin())),
        (1, lambda: acts.crash_and_restart(rng)),
        (1, lambda: acts.move_a_member(rng)),
        (1, lambda: acts.move_the_leader(rng)),
        (1, lambda: acts.restore_and_start_an_old_node(rng)),
    ]
    rng.shuffle(steps)
    with acts.stack:
        acts.bootstrap(3)
        for size, step in steps:
            while len(acts.operator.members) < size:
                acts.add(rng, learner=coin(), elsewhere=coin())
            acts.one_cluster_has_every_acknowledged_write()
            step()
        acts.one_cluster_has_every_acknowledged_write()
