"""Serves the SQL inbox guide's Django application. Inserting a payment is a downstream effect."""

from importlib import import_module

import shop
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db.models.signals import post_save
from django.http import HttpResponse
from django.urls import path

DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres"}}
settings.configure(DATABASES=DATABASES, INSTALLED_APPS=["payments"], ROOT_URLCONF=__name__, DEBUG=True)
application = get_wsgi_application()

models, views = import_module("payments.models"), import_module("payments.views")  # Django must be set up first

post_save.connect(lambda **_: shop.effect("insert"), sender=models.Payment, weak=False)
urlpatterns = [
    path("", views.receive),
    path("count/<int:cents>", lambda _, cents: HttpResponse(models.Payment.objects.filter(cents=cents).count())),
]
