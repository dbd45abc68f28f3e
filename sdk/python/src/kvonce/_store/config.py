"""Validation of a client's endpoints and TLS options."""

import os
import re
import ssl
from collections.abc import Iterable

import httpx

from .._errors import invalid

Path = str | os.PathLike[str]

_ORIGIN = re.compile(r"https?://([\w.-]+|\[[0-9a-f:.]+\])(:(?P<port>[0-9]{1,5}))?", re.IGNORECASE)


def parse_endpoints(endpoints: object) -> list[str]:
    if isinstance(endpoints, str):
        endpoints = endpoints.split(",") if endpoints.strip() else []
    if not isinstance(endpoints, Iterable):
        raise invalid(f"endpoints must be a list or a comma-separated str of URLs, not {type(endpoints).__name__}")
    urls = [_parse_endpoint(endpoint) for endpoint in endpoints]
    if not urls:
        raise invalid("endpoints is empty; give at least one URL, such as http://127.0.0.1:4301")
    return list(dict.fromkeys(urls))


def _parse_endpoint(endpoint: object) -> str:
    if not isinstance(endpoint, str):
        raise invalid(f"an endpoint must be a str, not {type(endpoint).__name__}")
    # These two messages omit the URL, which may contain a secret.
    if "@" in endpoint:
        raise invalid("an endpoint must not contain credentials; use the token option")
    if "?" in endpoint or "#" in endpoint:
        raise invalid("an endpoint must not have a query or fragment")
    url = endpoint.strip().rstrip("/")
    match = _ORIGIN.fullmatch(url)
    if not match:
        raise invalid(f"endpoint {endpoint!r} must have the form http://HOST:PORT or https://HOST:PORT, with no path")
    if match["port"] and not 0 < int(match["port"]) < 65536:
        raise invalid(f"the port of endpoint {endpoint!r} must be from 1 to 65535")
    try:
        httpx.URL(url).raw_host.decode().encode("idna")  # as the socket module does
    except (httpx.InvalidURL, UnicodeError) as error:
        raise invalid(f"endpoint {endpoint!r} has an invalid host: {error}") from None
    return url


def tls_context(
    urls: list[str],
    context: ssl.SSLContext | None,
    ca_file: Path | None,
    cert_file: Path | None,
    key_file: Path | None,
) -> ssl.SSLContext:
    has_files = any(path is not None for path in (ca_file, cert_file, key_file))
    if context is None and not has_files:
        # Loading the system's CAs is slow, so skip it if nothing will use them.
        uses_tls = any(url.lower().startswith("https:") for url in urls)
        return ssl.create_default_context() if uses_tls else ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for url in urls:
        if url.lower().startswith("http:"):
            raise invalid(f"TLS options are set, but endpoint {url} is not encrypted; use https://")
    if context is None:
        return _load_files(ca_file, cert_file, key_file)
    if has_files:
        raise invalid("pass either ssl_context or ca_file, cert_file and key_file, not both")
    if not isinstance(context, ssl.SSLContext):
        raise invalid(f"ssl_context must be an ssl.SSLContext, not {type(context).__name__}")
    return context


def _load_files(ca_file: Path | None, cert_file: Path | None, key_file: Path | None) -> ssl.SSLContext:
    if ca_file == "":  # the ssl module would trust the system's CAs instead
        raise invalid("ca_file is empty; pass None to trust the system's certificate authorities")
    if key_file is not None and cert_file is None:
        raise invalid("key_file requires cert_file")
    try:
        context = ssl.create_default_context(cafile=ca_file)
    except (OSError, TypeError) as error:
        raise invalid(f"cannot load ca_file {ca_file}: {error}") from error
    if cert_file is not None:
        try:
            context.load_cert_chain(cert_file, key_file)
        except (OSError, TypeError) as error:
            raise invalid(f"cannot load cert_file {cert_file} with key_file {key_file}: {error}") from error
    return context
