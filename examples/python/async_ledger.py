"""Applies a message once with asyncio and SQLAlchemy. See docs/sql/python.md."""

import asyncio
import json
import logging
import os

import kvonce
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

engine = create_async_engine(os.environ["DATABASE_URL"])  # postgresql+asyncpg://...
inbox = kvonce.SqlInbox("postgres", "debits")


async def clean_up_hourly():
    while True:
        try:
            async with engine.connect() as connection:
                await inbox.cleanup_async(connection)  # deletes expired keys
        except Exception:
            logging.getLogger(__name__).exception("cannot clean up the inbox")
        await asyncio.sleep(3600)


async def start():
    """Return the cleanup's task. Keep it while the program runs, and then cancel it."""
    async with engine.connect() as connection:
        await inbox.create_schema_async(connection)
    return asyncio.create_task(clean_up_hourly())


async def receive(body):
    event = json.loads(body)

    async def debit(session):
        await session.execute(text("INSERT INTO debits (payment, cents) VALUES (:id, :cents)"), event)

    async with AsyncSession(engine) as session, session.begin():
        try:
            await inbox.once_async(session, event["id"], debit, body=body)
        except kvonce.KvonceError as error:
            if error.needs_dead_letter:
                await session.commit()  # waits for any standby
            if error.action != "ack":
                raise
    # Acknowledge the message only now.
