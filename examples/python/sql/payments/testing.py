"""A TransactionTestCase that also empties the inbox's tables. See docs/sql/python.md."""

from django.db import connection
from django.test import TransactionTestCase


class InboxTestCase(TransactionTestCase):
    def tearDown(self):
        with connection.cursor() as cursor:
            for table in ("messages", "entities", "failures"):
                cursor.execute(f"DELETE FROM kvonce_inbox_{table}")
        super().tearDown()
