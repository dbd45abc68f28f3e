"""A Shopify webhook receiver that handles each delivery once. See docs/messages/webhooks.md.

Run it with `uvicorn receiver:app`. `shop` stands for your own code.
"""

import base64
import hmac
import json
import logging
import os

import kvonce
import shop
from fastapi import FastAPI, Request, Response

client = kvonce.AsyncClient(os.environ["KVONCE_ENDPOINTS"], token=os.environ.get("KVONCE_TOKEN"))
SECRET = os.environ["WEBHOOK_SECRET"].encode()
PART = 1_000_000  # bytes, which fit into one value
log = logging.getLogger(__name__)
app = FastAPI()


@app.post("/webhook")
async def webhook(request: Request):
    body, signature = await request.body(), request.headers.get("X-Shopify-Hmac-SHA256", "")
    if not hmac.compare_digest(base64.b64encode(hmac.digest(SECRET, body, "sha256")), signature.encode()):
        return Response(status_code=401)
    delivery, order = request.headers["X-Shopify-Webhook-Id"], json.loads(body)
    try:
        await client.once("shopify", delivery, lambda attempt: shop.fulfill(order, attempt.idempotency_key),
                          body=body, shield=True, wait=0)
    except kvonce.Declined:
        pass  # The rejection is the stored result.
    except kvonce.KvonceError as error:
        if isinstance(error, kvonce.UncertainError) or error.action == "dead_letter":
            for start in range(0, len(body), PART):  # This needs --write 'shopify/*'.
                suffix = f"/{start // PART}" if start else ""
                await client.put(f"shopify/unresolved/{delivery}{suffix}", body[start:start + PART])
            log.error("saved delivery %s for an operator: %s", delivery, error)
        elif error.action == "retry":
            return Response(status_code=503)
    return Response()
