"""The existing code that the SQL guide's samples for SQLAlchemy call. It commits and rolls back."""

import os
from collections.abc import Callable
from typing import Any

from sqlalchemy import create_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, sessionmaker
from sqlalchemy.orm.exc import StaleDataError

engine = create_engine(os.environ["DATABASE_URL"])
SessionLocal = sessionmaker(engine)


class Base(DeclarativeBase):
    pass


class Wallet(Base):
    __tablename__ = "wallets"
    id: Mapped[int] = mapped_column(primary_key=True)
    cents: Mapped[int] = mapped_column()
    version: Mapped[int] = mapped_column()
    __mapper_args__ = {"version_id_col": version}  # noqa: RUF012


def credit_wallet(session: Session, event: dict[str, Any]) -> None:
    wallet = session.get_one(Wallet, event["wallet"])
    wallet.cents += event["cents"]
    session.commit()


def credit_with_retries(sessions: Callable[[], Session], event: dict[str, Any]) -> None:
    with sessions() as session:
        while True:
            try:
                credit_wallet(session, event)
                return
            except StaleDataError:
                session.rollback()
