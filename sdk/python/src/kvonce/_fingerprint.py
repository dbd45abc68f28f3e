"""A fingerprint that is stored as it is."""

from typing import Self

from ._encoding import Data, to_bytes
from ._errors import invalid

_MAX_BYTES = 64


class Digest(bytes):
    """A fingerprint that is already hashed."""


class RawFingerprint(Digest):
    """A `fingerprint` of 1 to 64 bytes that is not hashed, so it matches Go's `Message.Fingerprint`."""

    def __new__(cls, data: Data) -> Self:
        value = to_bytes("a raw fingerprint", data)
        if not 1 <= len(value) <= _MAX_BYTES:
            raise invalid(f"a raw fingerprint has {len(value)} bytes; it must have 1 to {_MAX_BYTES}")
        return super().__new__(cls, value)
