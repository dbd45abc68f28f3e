"""Handles conflicts and stale messages with SQLAlchemy. See docs/sql/python.md."""

import json
import os

import kvonce
from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column


class Base(DeclarativeBase):
    pass


class Debit(Base):
    __tablename__ = "debits"
    id: Mapped[int] = mapped_column(primary_key=True)
    payment: Mapped[str]
    cents: Mapped[int]


engine = create_engine(os.environ["DATABASE_URL"])
inbox = kvonce.SqlInbox("postgres", "debits")
with engine.connect() as connection:
    inbox.create_schema(connection)  # or put inbox.schema() in a migration
engine.dispose()  # Otherwise forked workers, such as Celery's, would share that connection.


def receive(body):
    event = json.loads(body)

    def record(session):
        debit = Debit(payment=event["id"], cents=event["cents"])
        session.add(debit)
        session.flush()  # assigns debit.id
        return {"debit": debit.id}

    with Session(engine) as session, session.begin():
        try:
            result = inbox.once(session, event["id"], record, body=body)
        except kvonce.KvonceError as error:
            if error.needs_dead_letter:
                session.commit()  # waits for any standby
            if error.action != "ack":
                raise
            result = None  # for example, a stale message
    return result  # Acknowledge the message only now.


def clean_up():  # Run it every hour, for example from cron or Celery beat.
    with engine.connect() as connection:
        inbox.cleanup(connection)  # deletes expired keys
