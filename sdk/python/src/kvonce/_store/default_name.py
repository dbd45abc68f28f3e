"""The name of a session that was given none."""

import os
import re
import socket
import sys
from pathlib import PurePath

_MAX_PART = 100  # so that the rest of the name always fits


def default_name() -> bytes:
    """Return program@host:pid."""
    return f"{_part(_program())}@{_part(_host())}:{os.getpid()}".encode()


def _program() -> str:
    # Programs edit sys.argv, so its first item could be a secret argument.
    path = PurePath(str(getattr(sys.modules.get("__main__"), "__file__", None) or "python"))
    return path.parent.name if path.stem == "__main__" else path.name


def _host() -> str:
    try:
        return socket.gethostname()
    except OSError:
        return ""


def _part(text: str) -> str:
    return re.sub(r"[^A-Za-z0-9._-]+", "_", text)[:_MAX_PART] or "unknown"
