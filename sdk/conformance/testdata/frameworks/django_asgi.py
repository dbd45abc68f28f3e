"""A Django project with the guide's asynchronous view, and a view behind the middleware."""

import asyncio

import shop
import views
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.http import JsonResponse
from django.urls import path
from kvonce.asgi import ANONYMOUS, IdempotencyMiddleware


async def shielded(request):
    try:
        return await views.webhook(request)
    except asyncio.CancelledError:
        shop.effect("view-cancelled")
        raise


async def plain(request):
    return JsonResponse(await shop.capture("middleware"))


urlpatterns = [path("shielded", shielded), path("middleware", plain)]
settings.configure(ROOT_URLCONF=__name__, DEBUG=True)
django = get_asgi_application()
wrapped = IdempotencyMiddleware(django, client=views.client, service="django", principal=lambda _: ANONYMOUS, lease=60)


async def application(scope, receive, send):
    await (wrapped if scope["path"] == "/middleware" else django)(scope, receive, send)
