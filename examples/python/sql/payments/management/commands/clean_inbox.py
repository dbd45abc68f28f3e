"""Deletes expired keys. Run `manage.py clean_inbox` every hour. See docs/sql/python.md."""

from django.core.management.base import BaseCommand
from django.db import connection
from payments.views import inbox


class Command(BaseCommand):
    def handle(self, *args, **options):
        inbox.cleanup(connection)
