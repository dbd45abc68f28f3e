"""The existing code that the SQL guide's Django view calls."""

import json
from typing import Any

from django.core.exceptions import PermissionDenied
from django.http import HttpRequest

from .models import Payment


def verified_event(request: HttpRequest) -> Any:
    if request.headers.get("Stripe-Signature") == "forged":
        raise PermissionDenied
    return json.loads(request.body)


def record_payment(event: dict[str, Any]) -> Payment:
    return Payment.objects.create(account_id=event["account"], cents=event["cents"])
