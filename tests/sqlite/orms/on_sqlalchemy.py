"""The shop that `test_orms.py` expects, on SQLAlchemy."""

from datetime import UTC, datetime
from uuid import UUID, uuid4

from sqlalchemy import ForeignKey, StaticPool, create_engine, exc, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, relationship
from sqlalchemy.schema import CreateTable

from paxos.sqlite import SQLiteStateMachine, connect
from paxos.state_machine import command, query

engine = create_engine("sqlite://", creator=connect, poolclass=StaticPool)
Duplicate = exc.IntegrityError
Missing = exc.NoResultFound


class Base(DeclarativeBase):
    pass


class Line(Base):
    __tablename__ = "lines"
    id: Mapped[int] = mapped_column(primary_key=True)
    order_id: Mapped[UUID] = mapped_column(ForeignKey("orders.id"))
    serial: Mapped[str] = mapped_column(unique=True)


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[UUID] = mapped_column(primary_key=True, default=uuid4)
    placed: Mapped[datetime] = mapped_column(default=lambda: datetime.now(UTC))
    lines: Mapped[list[Line]] = relationship()


def read_serials():
    with Session(engine) as session:
        lines = session.scalars(select(Line).where(Line.serial.regexp_match(".")))
        return {line.serial: line.order_id.hex for line in lines}


class Shop(SQLiteStateMachine):
    migrations = (
        ";".join(str(CreateTable(it).compile(engine)) for it in Base.metadata.sorted_tables),
    )

    @command
    def place(self, serials: list[str]) -> str:
        with Session(engine) as session:
            order = Order()
            session.add(order)
            for serial in serials:
                order.lines.append(Line(serial=serial))
                session.commit()
            return order.id.hex

    @command
    def place_new(self, serials: list[str]) -> str:
        with Session(engine) as session, session.begin():
            order = Order()
            session.add(order)
            for serial in serials:
                try:
                    with session.begin_nested():
                        session.add(Line(order_id=order.id, serial=f"box of {serial}"))
                        session.flush()
                        session.add(Line(order_id=order.id, serial=serial))
                except Duplicate:
                    pass
            return order.id.hex

    @query
    def order_of(self, serial: str) -> str:
        with Session(engine) as session:
            return session.scalars(select(Line).filter_by(serial=serial)).one().order_id.hex

    @query
    def serials(self) -> dict[str, str]:
        return read_serials()
