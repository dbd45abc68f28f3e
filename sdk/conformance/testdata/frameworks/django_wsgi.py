"""Serves the SQL inbox guide's Django application. Inserting a payment is a downstream effect."""

from pathlib import Path

import shop
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db.models.signals import post_save
from django.http import HttpResponse
from django.urls import path

DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres"}}
exec(Path("payments/settings.py").read_text())  # noqa: S102 - the settings from the guide
settings.configure(DATABASES=DATABASES, INSTALLED_APPS=["payments"], ROOT_URLCONF=__name__, DEBUG=True)
application = get_wsgi_application()

from payments import models, views  # Django must be set up first

post_save.connect(lambda **_: shop.effect("insert"), sender=models.Payment, weak=False)
urlpatterns = [
    path("", views.receive),
    path("count/<int:amount>", lambda _, amount: HttpResponse(models.Payment.objects.filter(amount=amount).count())),
]
