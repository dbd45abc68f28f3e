"""Recognizes message keys and entities that unrelated messages would share."""

import re

from ._errors import invalid

UNSET = ("undefined", "null", "NaN", "None", "nil", "<nil>")
"""What programming languages print for a variable without a value."""

_PUNCTUATION = r"[ -/:-@\[-`{-~]*"
_WORDS = "undefined|null|NaN|None|nil|object Object"
_ONLY_PLACEHOLDERS = re.compile(f"{_PUNCTUATION}(?:(?:{_WORDS}){_PUNCTUATION})+".encode())  # as in "None:None"
# A floating-point number of 10^16 or more is too large to hold every integer. It has one digit
# before its point, unlike the timestamp that starts a message ID of Postfix.
_ROUNDED_NUMBER = re.compile(rb"(?<!\d)\d\.\d{8,17}(e\+|E)(1[6-9]|[2-9]\d)\b")


def require_identifying(kind: str, name: bytes) -> None:
    """Raise InvalidArgumentError for a placeholder or a rounded number, as every other client does."""
    if _ONLY_PLACEHOLDERS.fullmatch(name):
        raise invalid(
            f"the {kind} {name.decode()!r} looks like a missing field, which other messages would share; "
            "reject a message without that field, or escape the value if it is real"
        )
    if b"." in name and _ROUNDED_NUMBER.search(name):
        raise invalid(
            f"the {kind} contains a rounded number, which other messages would share; "
            "decode the ID as an integer or a string"
        )
