"""What SQLAlchemy and peewee keep between statements never loses a write, or outlives a call."""

import gc
from contextlib import suppress
from dataclasses import replace

import pytest
from sqlalchemy import (
    MetaData,
    NullPool,
    QueuePool,
    StaticPool,
    create_engine,
    event,
    insert,
    inspect,
    select,
)
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from paxos import blocking
from paxos.errors import MisuseError, PaxosError
from paxos.sqlite import connect
from paxos.state_machine import command
from paxos.testing import LocalCluster
from sqlite.orms import on_peewee
from sqlite.orms.on_sqlalchemy import Duplicate, Line, Order, Shop, engine
from sqlite.orms.scripted import scripted
from support.hosts import Hosts


@pytest.fixture
def shop():
    return scripted(Shop)


def order_of(*serials):
    return Order(lines=[Line(serial=serial) for serial in serials])


def flush(session, *serials):
    session.add(order_of(*serials))
    session.flush()


def test_a_second_session_that_only_reads_does_not_undo_the_first(shop):
    def write():
        with Session(engine) as session, session.begin():
            flush(session, "cup")
            return list(shop.serials())

    assert shop.write(write) == list(shop.serials()) == ["cup"]


def test_an_inner_command_can_commit_and_fail_in_a_session_of_its_own(shop):
    def write():
        with Session(engine) as session, session.begin():
            flush(session, "cup")
            shop.place(["pot"])
            with suppress(Duplicate):
                shop.place(["cup"])

    shop.write(write)
    assert set(shop.serials()) == {"cup", "pot"}


def test_collecting_a_leaked_connection_does_not_undo_a_write(shop):
    def write():
        with Session(engine) as session, session.begin():
            flush(session, "cup")
            engine.connect().execute(select(Line)).all()
            gc.collect()

    shop.write(write)
    assert list(shop.serials()) == ["cup"]


def test_closing_a_session_undoes_what_it_has_not_committed(shop):
    def write():
        with Session(engine) as session:
            flush(session, "cup")
            session.commit()
            flush(session, "pot")

    shop.write(write)
    assert list(shop.serials()) == ["cup"]


def test_the_flushed_rows_of_an_open_session_are_kept(shop):
    shop.write(lambda: flush(Session(engine), "cup"))
    assert list(shop.serials()) == ["cup"]


def edit(session):
    session.scalars(select(Line)).one().serial = "mug"


@pytest.mark.parametrize("change", [edit, lambda session: session.add(order_of("pot"))])
def test_unsaved_changes_of_an_open_session_fail_the_command(shop, change):
    shop.place(["cup"])
    with pytest.raises(MisuseError, match="unsaved changes"):
        shop.write(lambda: change(Session(engine)))
    assert list(shop.serials()) == ["cup"]


def test_a_scoped_session_recovers_from_a_failed_command(shop):
    session = scoped_session(sessionmaker(engine))
    with pytest.raises(Duplicate):
        shop.write(lambda: flush(session, "cup", "cup"))
    shop.write(lambda: flush(session, "pot"))
    assert list(shop.serials()) == ["pot"]


def test_a_lasting_session_forgets_the_objects_of_an_undone_command(shop):
    session = Session(engine, expire_on_commit=False)
    order = order_of("cup")

    def fail():
        session.add(order)
        session.commit()
        raise KeyError

    with pytest.raises(KeyError):
        shop.write(fail)
    assert shop.read(lambda: session.get(Line, 1)) is None


def test_a_session_on_another_engine_is_left_alone(shop):
    session = Session(create_engine("sqlite://"))
    shop.write(lambda: session.add(order_of()))
    assert len(session.new) == 1


@pytest.mark.parametrize("pool", [None, NullPool, QueuePool, StaticPool])
@pytest.mark.parametrize("level", ["AUTOCOMMIT", "SERIALIZABLE"])
def test_each_pool_and_isolation_level_works(shop, pool, level):
    other = create_engine("sqlite://", creator=connect, poolclass=pool)

    def write():
        with other.connect() as connection:
            connection.execution_options(isolation_level=level).execute(insert(Order))
        with other.connect() as connection:
            connection.execute(insert(Order))
        return shop.db.execute("select count(*) from orders").fetchone()

    assert shop.write(write) == (int(level == "AUTOCOMMIT"),)


def test_tables_can_be_reflected(shop):
    columns = shop.read(lambda: inspect(engine).get_columns("lines"))
    assert [column["name"] for column in columns] == ["id", "order_id", "serial"]


@pytest.mark.parametrize("schema", [None, "main"])
def test_reflection_finds_only_the_tables_of_the_class(shop, schema):
    found = MetaData(schema=schema)
    shop.read(lambda: found.reflect(engine, views=True))
    assert {table.name for table in found.tables.values()} == {"lines", "orders"}


def test_the_recipe_for_foreign_keys_leaves_transactions_on(shop):
    other = create_engine("sqlite://", creator=connect, poolclass=StaticPool)

    @event.listens_for(other, "connect")
    def enforce_keys(connection, _):
        before = connection.autocommit
        connection.autocommit = True
        connection.execute("pragma foreign_keys = on")
        connection.autocommit = before

    def write():
        with Session(other) as session:
            flush(session, "cup")
            session.commit()
            flush(session, "pot")

    shop.write(write)
    assert list(shop.serials()) == ["cup"]


def test_a_lasting_connection_begins_anew_in_each_call(shop):
    other = create_engine("sqlite://", creator=lambda: connect(isolation_level=None))
    event.listen(other, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    connection = shop.write(other.connect)
    shop.write(lambda: connection.execute(insert(Order)))
    shop.write(lambda: (connection.execute(insert(Order)), connection.rollback()))
    assert len(shop.read(lambda: connection.execute(select(Order)).all())) == 1


def test_a_command_that_raises_keeps_its_error_despite_unsaved_changes():
    class Careless(Shop):
        @command
        def forget(self, fails: bool) -> None:
            Session(engine).add(order_of("cup"))
            if fails:
                raise KeyError("its own")

    with LocalCluster(Careless) as cluster:
        with pytest.raises(KeyError, match="its own"):
            cluster.call(Careless.forget.call(fails=True))
        with pytest.raises(PaxosError, match="unsaved changes"):
            cluster.call(Careless.forget.call(fails=False))


@pytest.mark.long
def test_an_abandoned_session_does_not_affect_the_next_command(tmp_path):
    session = scoped_session(sessionmaker(engine))

    class Stuck(Shop):
        @command
        def hang(self) -> None:
            flush(session, "cup")
            while True:
                session.scalars(select(Line)).all()

    with Hosts.of(tmp_path, "A") as hosts:
        hosts.configure(replace(hosts.settings, top="limits.max_command_seconds = 2\n"))
        with blocking.join(hosts.path("A", "cluster.toml"), "A", machine=Stuck) as cluster:
            with pytest.raises(PaxosError, match="max_command_seconds"):
                cluster.call(Stuck.hang.call())
            order = cluster.call(Stuck.place.call(["pot"]))
            assert cluster.ask(Stuck.serials.call()) == {"pot": order}


def test_peewee_can_connect_after_a_command_that_has_not_closed():
    shop = scripted(on_peewee.Shop)
    assert [shop.write(on_peewee.orm.connect), shop.write(on_peewee.orm.connect)] == [True, True]


def test_peewee_starts_each_command_without_a_transaction():
    shop = scripted(on_peewee.Shop)

    def begin():
        on_peewee.orm.session_start()
        return on_peewee.orm.transaction_depth()

    assert [shop.write(begin), shop.write(begin)] == [1, 1]


def test_after_commit_of_peewee_is_refused():
    fired = []
    with pytest.raises(MisuseError, match="Outbox"):
        scripted(on_peewee.Shop).write(lambda: on_peewee.orm.after_commit(lambda: fired.append(1)))
    assert fired == []


def test_the_engine_that_a_late_rollback_recommends_undoes_a_first_savepoint(shop):
    def write(**options):
        with Session(create_engine("sqlite+paxos://", **options)) as session:
            with session.begin_nested():
                session.add(order_of("cup"))
            session.rollback()

    with pytest.raises(MisuseError, match=r"too late.*connect_args"):
        shop.write(write)
    shop.write(lambda: write(connect_args={"autocommit": False}))
    assert not shop.serials()
