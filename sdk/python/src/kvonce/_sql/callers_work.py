"""Keeps the calls that commit, such as `check` and `cleanup`, from committing their caller's changes."""

from .._errors import invalid
from .session import Session, describe

_MYSQL_ACTIVE_TRANSACTION = "[1568]"


async def require_no_work(session: Session, dialect: str, call: str) -> None:
    """Raise if the connection has uncommitted work, and leave that work intact."""
    if await _has_work(session, dialect):
        raise invalid(
            f"{call} would commit the open transaction, including your own changes; "
            "commit first, or pass another connection"
        )


async def _has_work(session: Session, dialect: str) -> bool:
    if session.has_unflushed_objects():
        return True
    if not session.may_have_transaction():
        return False
    if not session.driver_reports_transaction():
        return dialect == "mysql" and await _mysql_has_transaction(session)
    if dialect == "postgres":  # Any statement begins a transaction there, even a connection's initial SET.
        return await session.number("SELECT txid_current_if_assigned() IS NOT NULL") > 0
    return True


async def _mysql_has_transaction(session: Session) -> bool:
    """PyMySQL misses a transaction that began with INSERT ... RETURNING, and other drivers report none."""
    try:
        await session.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
    except Exception as error:  # The call's own statements report any other problem, such as a wrong dialect.
        return describe(error).startswith(_MYSQL_ACTIVE_TRANSACTION)
    await session.execute("COMMIT")  # resets the level
    return False
