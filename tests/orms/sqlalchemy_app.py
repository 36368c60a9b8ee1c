"""A SQLAlchemy and Alembic application: sqlalchemy_app.py URL. It needs the tiered table `public.events`."""

import sys
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import sqlalchemy as sa
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy.dialects.postgresql import ARRAY, JSONB
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

NOW = datetime.now(UTC).replace(microsecond=0)


class Base(DeclarativeBase):
    pass


class Visit(Base):
    __tablename__ = "visits"
    __table_args__ = {"postgresql_using": "iceberg", "postgresql_with": {"partition_by": "'month(at)'"}}
    id: Mapped[int] = mapped_column(sa.BigInteger, primary_key=True)
    at: Mapped[datetime] = mapped_column(sa.DateTime(timezone=True), server_default=sa.func.now())
    page: Mapped[str] = mapped_column(sa.String(100))
    price: Mapped[Decimal | None] = mapped_column(sa.Numeric(10, 2))
    info: Mapped[dict] = mapped_column(JSONB, default=dict)
    tags: Mapped[list[str] | None] = mapped_column(ARRAY(sa.Text))


class Event(Base):
    __tablename__ = "events"
    id: Mapped[int] = mapped_column(sa.BigInteger, primary_key=True, autoincrement=False)
    ts: Mapped[datetime] = mapped_column(sa.DateTime(timezone=True), primary_key=True)
    v: Mapped[str | None]


def decoupled(engine: sa.Engine) -> None:
    Base.metadata.create_all(engine, tables=[Visit.__table__])
    with Session(engine) as db:
        db.add_all([Visit(page=f"/{i}", price=Decimal(i) / 4, info={"n": i}, tags=["a", str(i)]) for i in range(20)])
        db.commit()
        assert db.scalar(sa.select(sa.func.count()).select_from(Visit)) == 20
        visit = db.scalars(sa.select(Visit).where(Visit.page == "/7")).one()
        assert (visit.price, visit.info, visit.tags) == (Decimal("1.75"), {"n": 7}, ["a", "7"]) and visit.at
        visit.page = "/seven"
        db.delete(db.get(Visit, db.scalar(sa.select(Visit.id).where(Visit.page == "/8"))))
        with db.begin_nested() as savepoint:
            db.add(Visit(page="/undone"))
            db.flush()
            savepoint.rollback()
        db.commit()
        pages = db.scalars(sa.select(Visit.page).where(Visit.price.between(1, 2)).order_by(Visit.price)).all()
        assert pages == ["/4", "/5", "/6", "/seven"], pages
        by_tag = sa.select(Visit.info["n"].as_integer() % 2, sa.func.sum(Visit.price)).group_by(sa.text("1")).order_by(sa.text("1"))
        assert db.execute(by_tag).all() == [(0, Decimal("20.50")), (1, Decimal("25.00"))]
        db.execute(sa.update(Visit).where(Visit.price > 4).values(price=Visit.price * 2))
        db.rollback()

    with engine.begin() as connection:
        change = Operations(MigrationContext.configure(connection))
        change.add_column("visits", sa.Column("seconds", sa.Integer, server_default="3", nullable=False))
        change.alter_column("visits", "price", new_column_name="cost")
        change.alter_column("visits", "seconds", type_=sa.BigInteger, server_default=None)
        change.drop_column("visits", "tags")
        change.create_check_constraint("positive", "visits", "seconds > 0")
    with engine.begin() as connection:
        names = [column["name"] for column in sa.inspect(connection).get_columns("visits")]
        assert names == ["id", "at", "page", "cost", "info", "seconds"], names
        assert connection.scalar(sa.text("SELECT sum(seconds) FROM visits")) == 57
        Operations(MigrationContext.configure(connection)).drop_table("visits")
        assert not sa.inspect(connection).has_table("visits")


def tiered(engine: sa.Engine) -> None:
    old, new = NOW - timedelta(days=100), NOW
    with Session(engine) as db:
        count = db.scalar(sa.select(sa.func.count()).select_from(Event))
        db.add_all([Event(id=9001, ts=old, v="old"), Event(id=9002, ts=new, v="new")])
        db.commit()
        assert db.get(Event, (9001, old)).v == "old"
        db.get(Event, (9002, new)).v = "newer"
        db.get(Event, (9001, old)).v = "older"
        db.commit()
        assert db.scalars(sa.select(Event.v).where(Event.id > 9000).order_by(Event.ts)).all() == ["older", "newer"]
        for event in db.scalars(sa.select(Event).where(Event.id > 9000)):
            db.delete(event)
        db.commit()
        assert db.scalar(sa.select(sa.func.count()).select_from(Event)) == count
    with engine.begin() as connection:
        change = Operations(MigrationContext.configure(connection))
        change.add_column("events", sa.Column("kind", sa.Text, server_default="plain"))
        change.create_index("events_kind", "events", ["kind"])
        assert connection.execute(sa.text("SELECT DISTINCT kind FROM events")).scalars().all() == ["plain"]
        change.drop_column("events", "kind")


if __name__ == "__main__":
    application = sa.create_engine(sys.argv[1], connect_args={"options": "-c coldfront.unchecked_keys=on"})
    decoupled(application)
    tiered(application)
