"""Applies a request once with FastAPI and an AsyncSession. See docs/sql/python.md."""

import asyncio
import logging
from contextlib import asynccontextmanager
from typing import Annotated

import kvonce
from fastapi import Depends, FastAPI
from sqlalchemy.ext.asyncio import AsyncSession
from wallets import Payment, credit_wallet, engine, get_session  # your existing code

inbox = kvonce.SqlInbox("postgres", "credits")


async def clean_up_hourly():
    while True:
        try:
            async with engine.connect() as connection:
                await inbox.cleanup_async(connection)  # deletes expired keys
        except Exception:
            logging.getLogger(__name__).exception("cannot clean up the inbox")
        await asyncio.sleep(3600)


@asynccontextmanager
async def lifespan(app):
    async with engine.connect() as connection:
        await inbox.create_schema_async(connection)  # or put inbox.schema() in a migration
    cleaner = asyncio.create_task(clean_up_hourly())
    yield
    cleaner.cancel()


app = FastAPI(lifespan=lifespan)


@app.post("/payments")
async def receive(payment: Payment, session: Annotated[AsyncSession, Depends(get_session)]):
    async def apply(session):
        balance = await credit_wallet(session, payment)  # It may commit, or raise HTTPException.
        return {"balance": balance}

    result = await inbox.once_async(session, payment.id, apply)
    await session.commit()  # also for a duplicate
    return result
