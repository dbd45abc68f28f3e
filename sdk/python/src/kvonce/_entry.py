"""A key with its value and metadata."""

from dataclasses import dataclass

from ._encoding import Json, read, read_bytes


@dataclass(frozen=True, slots=True)
class Entry:
    """A key with its value and metadata.

    Attributes:
        value: Empty in a listing with `keys_only`.
        version: The number of writes since the key was created, starting at 1.
        ttl: The seconds until the key expires, or None if it has no TTL.
    """

    key: bytes
    value: bytes
    version: int
    create_revision: int
    mod_revision: int
    ttl: float | None

    @property
    def text(self) -> str:
        """The value as UTF-8 text. Raises UnicodeDecodeError for other data."""
        return self.value.decode()


def parse_entry(fields: Json, *, keys_only: bool = False) -> Entry:
    # A listing calls this for each key, so it avoids a function call for each number.
    try:
        version, created, modified = fields["version"], fields["create_revision"], fields["mod_revision"]
    except (KeyError, TypeError):
        raise ValueError("the version or a revision of a key is missing") from None
    if not type(version) is type(created) is type(modified) is int:
        raise ValueError("the version or a revision of a key is invalid")
    key = read_bytes(fields, "key")
    value = b"" if keys_only else read_bytes(fields, "value")
    ttl = read(fields, "ttl_ms", int) / 1000 if "ttl_ms" in fields else None
    return Entry(key, value, version, created, modified, ttl)
