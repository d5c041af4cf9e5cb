"""The shop that `test_orms.py` expects, on SQLModel."""

from uuid import UUID, uuid4

from sqlalchemy import StaticPool, exc
from sqlalchemy.orm import registry
from sqlalchemy.schema import CreateTable
from sqlmodel import Field, Session, SQLModel, create_engine, select

from paxos.sqlite import SQLiteStateMachine, connect
from paxos.state_machine import command, query

engine = create_engine("sqlite://", creator=connect, poolclass=StaticPool)
Duplicate = exc.IntegrityError
Missing = exc.NoResultFound


class Base(SQLModel, registry=registry()):
    pass


class Line(Base, table=True):
    id: int | None = Field(default=None, primary_key=True)
    order_id: UUID
    serial: str = Field(unique=True)


def read_serials():
    with Session(engine) as session:
        return {line.serial: line.order_id.hex for line in session.exec(select(Line))}


class Shop(SQLiteStateMachine):
    migrations = (str(CreateTable(Line.__table__).compile(engine)),)

    @command
    def place(self, serials: list[str]) -> str:
        order = uuid4()
        with Session(engine) as session:
            for serial in serials:
                session.add(Line(order_id=order, serial=serial))
                session.commit()
        return order.hex

    @command
    def place_new(self, serials: list[str]) -> str:
        order = uuid4()
        with Session(engine) as session:
            for serial in serials:
                try:
                    session.add(Line(order_id=order, serial=f"box of {serial}"))
                    session.flush()
                    session.add(Line(order_id=order, serial=serial))
                    session.commit()
                except Duplicate:
                    session.rollback()
        return order.hex

    @query
    def order_of(self, serial: str) -> str:
        with Session(engine) as session:
            return session.exec(select(Line).where(Line.serial == serial)).one().order_id.hex

    @query
    def serials(self) -> dict[str, str]:
        return read_serials()
