"""A session that outlives a call carries nothing into the next one, however it is bound."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from threading import Event

import pytest
from sqlalchemy import StaticPool, create_engine, select
from sqlalchemy.orm import Session

from paxos.errors import MisuseError
from paxos.sqlite import connect
from sqlite.orms.on_sqlalchemy import Base, Line, Order, Shop
from sqlite.orms.scripted import scripted

PATIENCE = 60


def routed(engine):
    class Routed(Session):
        def get_bind(self, *_, **__):
            return engine

    return Routed()


ENGINES = {
    "creator": {"creator": connect},
    "lambda": {"creator": lambda: connect()},  # noqa: PLW0108 - it hides `connect`
    "factory": {"connect_args": {"factory": connect}},
}

BINDINGS = {
    "bind": Session,
    "binds": lambda engine: Session(binds={Base: engine}),
    "options": lambda engine: Session(engine.execution_options(logging_token="shop")),  # noqa: S106 - not a password
    "get_bind": routed,
}


@pytest.fixture
def shop():
    return scripted(Shop)


@pytest.fixture(params=ENGINES)
def engine(request):
    return create_engine("sqlite://", poolclass=StaticPool, **ENGINES[request.param])


@pytest.fixture(params=BINDINGS)
def session(request, engine):
    return BINDINGS[request.param](engine)


def add(session, serial):
    session.add(Order(lines=[Line(serial=serial)]))


def place(session, serial):
    add(session, serial)
    session.commit()


def reject(shop, session):
    def fail():
        add(session, "rejected")
        raise KeyError

    with pytest.raises(KeyError):
        shop.write(fail)


def test_the_next_command_does_not_commit_what_a_rejected_one_has_added(shop, engine, session):
    shop.read(lambda: engine.connect().exec_driver_sql("select 1").close())
    reject(shop, session)
    shop.write(lambda: place(session, "cup"))
    assert list(shop.serials()) == ["cup"]


def test_before_an_engine_has_connected_that_costs_at_most_one_command(shop, session):
    reject(shop, session)
    with suppress(MisuseError):
        shop.write(lambda: place(session, "cup"))
    shop.write(lambda: place(session, "pot"))
    assert set(shop.serials()) - {"cup"} == {"pot"}


@contextmanager
def command_between_add_and_commit(shop, session):
    """Yield the future of a command that waits until the block ends."""
    has_added = Event()
    may_commit = Event()

    def write():
        add(session, "cup")
        has_added.set()
        assert may_commit.wait(PATIENCE)
        session.commit()

    shop.write(lambda: place(session, "pot"))
    with ThreadPoolExecutor() as pool:
        future = pool.submit(shop.write, write)
        try:
            assert has_added.wait(PATIENCE)
            yield future
        finally:
            may_commit.set()


USES = [
    lambda session: add(session, "mug"),
    lambda session: session.scalars(select(Line)).all(),
    Session.flush,
    Session.commit,
]


@pytest.mark.parametrize("use", USES)
def test_a_session_that_another_call_uses_is_refused(shop, session, use):
    with (
        command_between_add_and_commit(shop, session) as placed,
        pytest.raises(MisuseError, match="same SQLAlchemy session"),
    ):
        scripted(Shop).write(lambda: use(session))
    placed.result()
    assert set(shop.serials()) == {"cup", "pot"}


@pytest.mark.parametrize("discard", [Session.close, Session.rollback])
def test_a_command_fails_if_another_call_discards_its_changes(shop, session, discard):
    with command_between_add_and_commit(shop, session) as placed:
        scripted(Shop).read(lambda: discard(session))
    with pytest.raises(MisuseError, match="same SQLAlchemy session"):
        placed.result()
    shop.write(lambda: place(session, "mug"))
    assert set(shop.serials()) == {"mug", "pot"}


def test_a_command_fails_if_a_thread_outside_of_any_call_discards_its_changes(shop, engine):
    session = Session(engine)
    with command_between_add_and_commit(shop, session) as placed:
        session.close()
    with pytest.raises(MisuseError, match="same SQLAlchemy session"):
        placed.result()


def test_a_command_may_share_its_session_with_a_plain_instance_that_it_calls(shop, session):
    def write():
        session.scalars(select(Line)).all()
        return scripted(Shop).read(lambda: session.scalars(select(Line)).all())

    assert shop.write(write) == []
