"""A client's bearer token, which is either fixed or follows a file. Errors never quote it."""

import logging
import os
import pathlib
import re
from collections.abc import Hashable

import httpx

from .._errors import KvonceError, invalid
from .config import Path

_log = logging.getLogger("kvonce")

_PRIVATE = re.compile(r"https:.*|http://(localhost|127(\.\d+){3}|\[::1\])(:\d+)?", re.IGNORECASE)


class Credentials:
    def __init__(self, urls: list[str], token: object, token_file: Path | None, certificate: Hashable) -> None:
        """`certificate` stands for the options that can supply a client certificate."""
        self._token = None if token is None else _parse("token", token)
        self._file: pathlib.Path | None = None
        self._failing = False
        if token_file is not None:
            if token is not None:
                raise invalid("pass either token or token_file, not both")
            if not isinstance(token_file, str | os.PathLike):
                raise invalid(f"token_file must be a path, not {type(token_file).__name__}")
            file = pathlib.Path(token_file).absolute()
            self._token = _read(file)
            self._file = file if file.is_file() else None  # a pipe can be read only once
        if self._token and (exposed := [url for url in urls if not _PRIVATE.fullmatch(url)]):
            raise invalid(f"cannot send a token to a remote host without TLS: {', '.join(exposed)}; use https://")
        uses_tls = any(url.lower().startswith("https:") for url in urls)
        # Equal values mean the same user. A token takes precedence over a certificate.
        self.user = self._file or self._token or (certificate if uses_tls else None)

    def headers(self, own: dict[str, str] | None = None) -> httpx.Headers:
        """Return the headers for a request, with its own. The repr of httpx.Headers hides the token."""
        headers = httpx.Headers({"Accept": "application/json", "User-Agent": "kvonce-python", **(own or {})})
        if token := self._current():
            headers["Authorization"] = f"Bearer {token}"
        return headers

    def _current(self) -> str | None:
        if self._file:
            try:
                self._token, self._failing = _read(self._file), False
            except KvonceError as error:  # the file may be in the middle of being replaced
                if not self._failing:
                    _log.warning("still using the previous token: %s", error.message)
                self._failing = True
        return self._token


def _read(file: pathlib.Path) -> str:
    try:
        return _parse("token_file", file.read_text("utf-8", "replace"))
    except OSError as error:  # its message has the path, which may be a token passed by mistake
        raise invalid(f"cannot read token_file: {error.strerror}") from None


def _parse(name: str, token: object) -> str:
    if not isinstance(token, str):
        raise invalid(f"{name} must be a str, not {type(token).__name__}")
    token = token.strip().removeprefix("\ufeff").strip()  # some editors start a file with a BOM
    if not token:
        raise invalid(f"{name} is empty; pass None to connect without one")
    if not re.fullmatch(r"[!-~]+", token):
        raise invalid(f"{name} contains whitespace, a control character or a non-ASCII character")
    if token[0] in "\"'" and token[-1] == token[0]:
        raise invalid(f"{name} is enclosed in quotes; remove them")
    return token
