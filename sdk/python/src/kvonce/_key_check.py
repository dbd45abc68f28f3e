"""Recognizes message keys and entities that unrelated messages would share."""

import re

from ._errors import invalid

UNSET = ("undefined", "null", "NaN", "None", "nil", "<nil>")
"""What programming languages print for a variable without a value."""

_UNSET_BYTES = frozenset(each.encode() for each in UNSET)
# A floating-point number of 10^16 or more is too large to hold every integer.
_ROUNDED_NUMBER = re.compile(rb"\d\.\d{8,17}(e\+|E)(1[6-9]|[2-9]\d)\b")


def require_identifying(kind: str, name: bytes) -> None:
    """Raise InvalidArgumentError for a placeholder or a rounded number, as every other client does."""
    if name in _UNSET_BYTES:
        raise invalid(
            f"the {kind} {name.decode()!r} looks like a missing field, which other messages would share; "
            "check that the field is set, or add a prefix if that is its real value"
        )
    if b"." in name and _ROUNDED_NUMBER.search(name):
        raise invalid(
            f"the {kind} contains a rounded number, which other messages would share; "
            "decode the ID as an integer or a string"
        )
