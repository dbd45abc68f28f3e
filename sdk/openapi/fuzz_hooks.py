"""Schemathesis hooks that let generated requests reach the handlers, and check response headers."""

import functools
import itertools
import secrets
from typing import Any

import requests
import schemathesis

SECRET = "Kvonce-Secret"
CLIENT_FIELDS = {"cluster_id", "client_id", "first_outstanding", "sequence", "salt", "cancel"}
OWN_HEADERS = ("kvonce-", "idempotent-", "etag", "retry-after")

numbers = itertools.count(1)


@functools.cache
def register(url: str, purpose: str) -> tuple[str, dict[str, Any]]:
    """Each purpose has its own client, so that closing one does not end the others."""
    secret = secrets.token_hex(16)
    response = requests.post(f"{url}/v1/clients/register", headers={SECRET: secret}, timeout=60)
    response.raise_for_status()
    return secret, {name: response.json()[name] for name in ("cluster_id", "client_id")}


@schemathesis.hook
def before_call(context: schemathesis.HookContext, case: schemathesis.Case, kwargs: dict[str, Any]) -> None:
    """Identify a valid write as the API requires. OpenAPI cannot say which fields belong together."""
    accepted = {parameter.name for parameter in case.operation.iter_parameters()}
    if "client_id" not in accepted or case.meta.generation.mode.is_negative:
        return
    number = next(numbers)
    query = {name: value for name, value in case.query.items() if name not in CLIENT_FIELDS}
    headers = {name: value for name, value in case.headers.items() if name not in (SECRET, "Idempotency-Key")}
    if "sequence" not in accepted or number % 2:
        headers[SECRET], client = register(case.operation.base_url.rstrip("/"), case.operation.label)
        fields = client | {"first_outstanding": number, "sequence": number, "salt": secrets.token_hex(8)}
        query |= {name: value for name, value in fields.items() if name in accepted}
    elif "Idempotency-Key" in accepted:
        headers["Idempotency-Key"] = str(number)
    case.query, case.headers = query, headers


@schemathesis.check
def headers_are_documented(
    context: schemathesis.CheckContext, response: schemathesis.Response, case: schemathesis.Case
) -> None:
    document = case.operation.schema.raw_schema
    described = case.operation.definition.raw["responses"].get(str(response.status_code))
    if described is None:  # status_code_conformance reports it
        return
    if "$ref" in described:
        described = document["components"]["responses"][described["$ref"].rpartition("/")[2]]
    documented = {name.lower() for name in described.get("headers", {})}
    missing = {name for name in response.headers if name.startswith(OWN_HEADERS)} - documented
    assert not missing, f"undocumented headers: {sorted(missing)}"
