"""Puts a schema's name into the shared statements, as client/sqlinbox/sql/statements.sql describes."""

import re

from .._encoding import to_bytes
from .._errors import invalid
from .session import Session

_TABLE = re.compile(r"(?<!= ')(?<!\.)(\bkvonce_(in|out)box_[a-z]+\b|\{table\})")


def check_schema(dialect: str, schema: object) -> None:
    if schema is None:
        return
    if dialect == "sqlite":
        raise invalid("schema needs PostgreSQL or MySQL; SQLite has no schemas")
    if not isinstance(schema, str) or not re.fullmatch(r"[A-Za-z0-9_-]{1,63}", schema):
        raise invalid(f"schema must have 1 to 63 letters, digits, underscores or hyphens, not {schema!r}")


def quote(dialect: str, schema: str) -> str:
    return f"`{schema}`" if dialect == "mysql" else f'"{schema}"'


def apply_names(text: str, dialect: str, default_prefix: str, prefix: str, schema: str | None) -> str:
    if schema is None:
        return text.replace(default_prefix, prefix)
    # The schema's name comes last, because it can contain the default prefix.
    text = _TABLE.sub(r"{own}.\1", text).replace(default_prefix, prefix).replace("{own}", quote(dialect, schema))
    return text.replace("current_schema()", f"'{schema}'").replace("= DATABASE()", f"= '{schema}'")


def in_schema(statement: str, quoted_schema: str, name: bytes) -> str:
    """Complete a statement that looks for a consumer's or an outbox's rows."""
    return statement.replace("{hex_name}", name.hex()).replace("{schema}", quoted_schema)


async def other_schemas(session: Session, statements: dict[str, str]) -> list[str]:
    """Return the quoted names of the other schemas that have the tables."""
    return [to_bytes("a column", name).decode() for [name] in await session.rows(statements["other_schemas"])]
