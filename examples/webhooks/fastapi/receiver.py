"""Receives GitHub webhooks, and handles each delivery once.

Run it as `WEBHOOK_SECRET=... python receiver.py`. See docs/messages/webhooks.md.
It needs kvonce, fastapi and uvicorn, and also reads PORT, KVONCE_ENDPOINTS and KVONCE_TOKEN.
"""

import hashlib
import hmac
import os
import sys
from typing import Annotated

import kvonce
import uvicorn
from fastapi import FastAPI, Header, HTTPException, Request, Response

LOCAL_CLUSTER = "http://127.0.0.1:4301,http://127.0.0.1:4302,http://127.0.0.1:4303"
ENDPOINTS = os.environ.get("KVONCE_ENDPOINTS") or LOCAL_CLUSTER
SECRET = os.environ.get("WEBHOOK_SECRET") or sys.exit("set WEBHOOK_SECRET to the webhook's secret")

app = FastAPI()
client = kvonce.AsyncClient(ENDPOINTS, token=os.environ.get("KVONCE_TOKEN") or None)


def is_signed(body: bytes, signature: str) -> bool:
    expected = "sha256=" + hmac.new(SECRET.encode(), body, hashlib.sha256).hexdigest()
    return hmac.compare_digest(expected.encode(), signature.encode())


@client.once("github", key=lambda delivery, body: delivery, body=lambda delivery, body: body, shield=True)
async def handle(delivery: str, body: bytes) -> None:
    print("handled", delivery, flush=True)


@app.post("/webhook")
async def webhook(
    request: Request,
    x_hub_signature_256: Annotated[str, Header()] = "",
    x_github_delivery: Annotated[str, Header()] = "",
) -> Response:
    body = await request.body()
    # Verify first. Otherwise a forged request could claim the ID of a real delivery.
    if not is_signed(body, x_hub_signature_256):
        raise HTTPException(401, "invalid X-Hub-Signature-256")
    if not x_github_delivery:
        raise HTTPException(400, "missing X-GitHub-Delivery")
    try:
        await handle(x_github_delivery, body)
    except kvonce.KvonceError as error:
        print(f"delivery {x_github_delivery}: {error}", file=sys.stderr)
        return Response(status_code={"ack": 200, "retry": 503, "dead_letter": 422}[error.action])
    return Response()


if __name__ == "__main__":
    uvicorn.run(app, host="127.0.0.1", port=int(os.environ.get("PORT", "8080")), access_log=False)
