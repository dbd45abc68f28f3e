"""Applies a message once with code that opens its own sessions. See docs/sql/python.md.

Each session commits and rolls back only a savepoint. Create and close the sessions inside the
function, one after another, and commit each session itself instead of its connection(). A rollback,
or a close without a commit, undoes everything since that session's first statement. If that
includes another session's write, the attempt fails.

Give your code a copy of the factory, because SessionLocal.configure would also bind the sessions of
other threads. Flask-SQLAlchemy's sessions ignore bind, so pass db.session to once instead. For a
SqlConsumer, pass engine.connect. With asyncio, bind each AsyncSession to an AsyncConnection.

A retry stays in the same transaction, so it sees another transaction's changes only at the level
READ COMMITTED, which is not MySQL's default.
"""

from receiver import inbox
from sqlalchemy.orm import sessionmaker
from wallets import SessionLocal, credit_with_retries, engine  # your existing code


def receive(event):
    def apply(connection):
        sessions = sessionmaker(class_=SessionLocal.class_, **SessionLocal.kw)  # a copy of your factory
        sessions.configure(bind=connection, join_transaction_mode="create_savepoint")
        credit_with_retries(sessions, event)

    with engine.begin() as connection:
        inbox.once(connection, event["id"], apply)
