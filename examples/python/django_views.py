"""An asynchronous Django view that calls `once`. `shop` stands for your own code.

Django cancels a view when its client disconnects, so `shield` lets the function finish. `Declined`
and the action `ack` both mean that the work is done, so they get 200. If your sender retries every
status other than 2xx, return 200 for a dead letter too.
"""

import json
import os

import kvonce
import shop
from django.http import JsonResponse

client = kvonce.AsyncClient(os.environ["KVONCE_ENDPOINTS"], token=os.environ.get("KVONCE_TOKEN"))
STATUS = {"ack": 200, "dead_letter": 422, "retry": 503}


async def webhook(request):
    order = json.loads(request.body)["id"]
    try:
        return JsonResponse(await client.once("payments", order, lambda _: shop.capture(order), shield=True))
    except kvonce.Declined as rejection:
        return JsonResponse({"declined": rejection.result})
    except kvonce.KvonceError as error:
        return JsonResponse({"error": error.code}, status=STATUS[error.action])
