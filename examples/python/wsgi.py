"""A WSGI application that calls `once`. `shop` stands for your own code.

Each forked worker opens its own connections, also with gevent and TLS.
"""

import json
import os

import kvonce
import shop

client = kvonce.Client(os.environ["KVONCE_ENDPOINTS"], token=os.environ.get("KVONCE_TOKEN"))
STATUS = {"ack": "200 OK", "dead_letter": "422 Unprocessable Content", "retry": "503 Service Unavailable"}


def application(environ, start_response):
    order = json.load(environ["wsgi.input"])["id"]
    try:
        status, result = "200 OK", client.once(
            "shipments", order, lambda attempt: shop.ship(order, attempt.idempotency_key), rerunnable=True, lease=10)
    except kvonce.Declined as rejection:
        status, result = "200 OK", {"declined": rejection.result}
    except kvonce.KvonceError as error:
        status, result = STATUS[error.action], {"error": error.code}
    start_response(status, [("Content-Type", "application/json")])
    return [json.dumps(result).encode()]
