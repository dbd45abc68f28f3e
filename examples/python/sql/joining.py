"""A session factory for code that imports its factory. See unit_of_work.py for the rules.

Pass a Connection to once, and in the function call your code inside `with joined(connection):`.

With scoped_session, call remove() at the start of that block, and in a finally at its end.
Otherwise your code gets a session from before the call, or keeps one whose connection is closed.

With asyncio, pass sync_session_class=JoiningSession to async_sessionmaker, and
connection.sync_connection to joined. Only that task's sessions join, so a write in a child task
fails the attempt. Await such work directly instead of through asyncio.gather, and use
asyncio.timeout instead of asyncio.wait_for, which creates a task in Python 3.11.
"""

import asyncio
from contextlib import contextmanager
from contextvars import ContextVar

from sqlalchemy.orm import Session, sessionmaker
from wallets import engine  # your existing code

inbox_call = ContextVar("inbox_call", default=(None, None))


def current_task():
    try:
        return asyncio.current_task()
    except RuntimeError:  # No event loop is running.
        return None


class JoiningSession(Session):
    def __init__(self, **options):
        connection, task = inbox_call.get()
        if connection and task is current_task():  # A background task inherits the variable.
            options.update(bind=connection, join_transaction_mode="create_savepoint")
        super().__init__(**options)


SessionLocal = sessionmaker(engine, class_=JoiningSession)


@contextmanager
def joined(connection):
    token = inbox_call.set((connection, current_task()))
    try:
        yield
    finally:
        inbox_call.reset(token)
