"""The existing code that the SQL guide's sample for FastAPI calls. It commits twice."""

import os
from collections.abc import AsyncIterator

from fastapi import HTTPException
from pydantic import BaseModel
from sqlalchemy import text
from sqlalchemy.exc import IntegrityError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

engine = create_async_engine(os.environ["DATABASE_URL"])


class Payment(BaseModel):
    id: str
    cents: int


async def get_session() -> AsyncIterator[AsyncSession]:
    async with AsyncSession(engine) as session:
        yield session


async def credit_wallet(session: AsyncSession, payment: Payment) -> int:
    values = payment.model_dump()
    await session.execute(text("INSERT INTO payments VALUES (:id)"), values)
    await session.commit()
    try:
        balance: int = await session.scalar(text("UPDATE wallet SET cents = cents + :cents RETURNING cents"), values)
        await session.commit()
    except IntegrityError as error:
        await session.rollback()
        raise HTTPException(409, "insufficient funds") from error
    return balance
