"""A rollback that undoes rows takes the timers and jobs that were added since it began."""

from contextlib import closing, suppress

import pytest
from sqlalchemy import StaticPool, create_engine, event, insert, select
from sqlalchemy.orm import Session

from paxos.errors import MisuseError
from paxos.sqlite import connect
from paxos.state_machine import Outbox, Timers, command
from paxos.testing import LocalCluster
from sqlite.orms import on_peewee
from sqlite.orms.on_sqlalchemy import Duplicate, Line, Order, Shop
from sqlite.orms.scripted import scripted

ORDER = "insert into orders values (hex(randomblob(16)), '2030-01-05')"


class Shipping(Shop):
    jobs: Outbox[str]
    timers: Timers

    @command
    def order(self, buyers: list[str]) -> None:
        for buyer in buyers:
            with suppress(KeyError), self.db:
                self.jobs.put(buyer)
                self.timers.set(buyer, 1, Shipping.remind.call(buyer))
                self.db.execute(ORDER)
                {"ann": 1, "cy": 1}[buyer]

    @command
    def remind(self, buyer: str) -> None:
        self.jobs.put(f"remind {buyer}")


@pytest.fixture
def shop():
    return scripted(Shipping)


@pytest.fixture(params=["default", "BEGIN", "autocommit=False"])
def engine(request):
    options = {"BEGIN": {"isolation_level": None}, "autocommit=False": {"autocommit": False}}
    creator = lambda: connect(**options.get(request.param, {}))  # noqa: E731 - as users write it
    engine = create_engine("sqlite://", creator=creator, poolclass=StaticPool)
    if request.param == "BEGIN":
        event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    return engine


def jobs_after(shop, function):
    shop.write(function)
    return shop.jobs.recorded()


def test_a_cluster_has_only_the_timers_and_jobs_of_the_blocks_that_stay():
    with LocalCluster(Shipping) as cluster:
        cluster.call(Shipping.order.call(["ann", "bob", "cy"]))
        cluster.sleep(5)
        jobs = list(iter(cluster.queue[str]("jobs").pop, None))
    assert jobs == ["ann", "cy", "remind ann", "remind cy"]


def test_a_rollback_restores_a_timer_that_was_canceled(shop):
    def write():
        shop.timers.set("ann", 1, Shipping.remind.call("ann"))
        shop.db.executescript(f"savepoint a; {ORDER}")
        shop.timers.cancel("ann")
        shop.db.execute("rollback to a")

    shop.write(write)
    assert list(shop.timers.recorded()) == ["ann"]


def test_a_rollback_that_undoes_no_row_keeps_the_jobs(shop):
    def write():
        with suppress(KeyError), shop.db:
            shop.db.execute("delete from orders")
            shop.jobs.put("kept")
            raise KeyError

    assert jobs_after(shop, write) == ["kept"]


@pytest.mark.parametrize("options", [{}, {"autocommit": False}])
def test_an_implicit_transaction_begins_with_its_first_write(shop, options):
    def write():
        with closing(connect(**options)) as connection:
            shop.jobs.put("kept")
            connection.execute(ORDER)
            shop.jobs.put("undone")

    assert jobs_after(shop, write) == ["kept"]


def test_a_job_stays_if_its_session_only_reads_after_the_commit(shop, engine):
    def write():
        with Session(engine) as session:
            session.add(order := Order())
            session.commit()
            shop.jobs.put(order.id.hex)

    assert len(jobs_after(shop, write)) == 1


def test_the_next_rollback_of_that_session_does_not_take_it(shop, engine):
    def write():
        with Session(engine) as session:
            for serial in ["cup", "cup", "pot"]:
                try:
                    session.add(Order(lines=[line := Line(serial=serial)]))
                    shop.jobs.put(f"before {serial}")
                    session.commit()
                    shop.jobs.put(f"after {line.serial}")
                except Duplicate:
                    session.rollback()

    assert jobs_after(shop, write) == ["before cup", "after cup", "before pot", "after pot"]


def test_a_session_takes_a_job_that_follows_an_unflushed_edit(shop, engine):
    def write():
        with Session(engine) as session:
            session.scalars(select(Line)).one().serial = "mug"
            shop.jobs.put("undone")
            session.flush()

    shop.place(["cup"])
    assert jobs_after(shop, write) == []


@pytest.mark.parametrize("begin", [lambda engine: engine.connect(), Session])
def test_a_block_takes_the_jobs_from_before_its_first_statement(shop, engine, begin):
    def write():
        with begin(engine) as user:
            shop.jobs.put("kept")
            with suppress(KeyError), user.begin():
                shop.jobs.put("undone")
                user.execute(insert(Order))
                raise KeyError

    assert jobs_after(shop, write) == ["kept"]


def test_a_savepoint_of_a_session_takes_only_its_own_jobs(shop, engine):
    def write():
        with Session(engine) as session, session.begin():
            for serial in ["cup", "cup", "pot"]:
                with suppress(Duplicate), session.begin_nested():
                    shop.jobs.put(serial)
                    session.add(Order(lines=[Line(serial=serial)]))

    assert jobs_after(shop, write) == ["cup", "pot"]


def test_a_job_that_may_belong_to_another_commit_fails_the_rollback(shop, engine):
    def write():
        with Session(engine) as session, suppress(KeyError), session.begin():
            shop.jobs.put(shop.place(["cup"]))
            session.execute(insert(Order))
            raise KeyError

    with pytest.raises(MisuseError, match="overlaps"):
        shop.write(write)


def test_an_atomic_block_of_peewee_takes_its_jobs_and_direct_writes():
    class Mailing(on_peewee.Shop):
        jobs: Outbox[str]

    def write():
        shop.db.execute("create table t(x)")
        with suppress(KeyError), on_peewee.orm.atomic():
            shop.jobs.put("undone")
            shop.db.execute("insert into t values (1)")
            raise KeyError
        return shop.db.execute("select * from t").fetchall()

    shop = scripted(Mailing)
    assert shop.write(write) == shop.jobs.recorded() == []
