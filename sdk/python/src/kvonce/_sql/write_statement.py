"""Guesses from a statement's text whether it writes. The guess can only fail an attempt."""

import re

_COMMENTS = r"--[^\n]*|/\*.*?\*/"
_STANDARD_QUOTES = re.compile(
    _COMMENTS
    + r"|\b[Ee]'(?:[^'\\]|\\.)*'"  # PostgreSQL's strings with escapes
    + r"|\$(?P<tag>[^\W\d]\w*|)\$.*?\$(?P=tag)\$"  # PostgreSQL's dollar quotes
    + r"""|'[^']*'|"[^"]*"|`[^`]*`""",
    re.DOTALL,
)
_MYSQL_QUOTES = re.compile(_COMMENTS + r"""|#[^\n]*|'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|`[^`]*`""", re.DOTALL)
_VERB = re.compile(r"[\s(]*(\w+)")
_WRITING_VERBS = {"INSERT", "UPDATE", "DELETE", "MERGE", "REPLACE", "TRUNCATE", "CALL", "CREATE", "ALTER", "DROP"}
# A write begins inside or after the parentheses of a WITH clause. That excludes FOR UPDATE.
_WRITE_IN_WITH = re.compile(r"[()]\s*(INSERT|UPDATE|DELETE|MERGE|REPLACE)\s+\w", re.IGNORECASE)


def is_write(text: str, dialect_name: str) -> bool:
    """Report whether any statement in the text writes. A function that a SELECT calls goes unseen."""
    quotes = _MYSQL_QUOTES if dialect_name in ("mysql", "mariadb") else _STANDARD_QUOTES
    statements = quotes.sub(_mask, text).split(";")
    return any(_is_writing_statement(statement, dialect_name) for statement in statements)


def _mask(match: re.Match[str]) -> str:
    is_comment = match[0].startswith(("--", "/*", "#"))
    return " " if is_comment else " quoted "


def _is_writing_statement(statement: str, dialect_name: str) -> bool:
    match = _VERB.match(statement)
    verb = match[1].upper() if match else ""
    if verb == "WITH":
        return bool(_WRITE_IN_WITH.search(statement))
    if verb == "DO":  # On MySQL, it only evaluates an expression.
        return dialect_name == "postgresql"
    return verb in _WRITING_VERBS
