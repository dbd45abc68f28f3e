"""Django's settings are global, so the application runs in a process of its own."""

import subprocess
import sys
from pathlib import Path

APPLICATION = """
from django.conf import settings
from django.db import transaction
from support import Nodes

client = Nodes().client()

def pay(consumer):
    assert client.once(consumer, "k", lambda _: "paid") == "paid"

pay("unconfigured")
database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
settings.configure(DATABASES={"default": database, "other": database})
transaction.get_connection()
pay("unconnected")
with transaction.atomic():
    pay("atomic")
    pay("atomic")
    transaction.on_commit(lambda: pay("committed"))
with transaction.atomic("other"):
    client.once("decorated", key=lambda: "k")(lambda: None)()
client.once("outside", "k", transaction.atomic(lambda _: None))
transaction.set_autocommit(False)
pay("manual")
"""


def test_once_inside_a_transaction_causes_one_warning_per_consumer():
    command, tests = [sys.executable, "-c", APPLICATION], Path(__file__).parent
    result = subprocess.run(command, cwd=tests, capture_output=True, text=True, timeout=300, check=False)
    assert result.returncode == 0, result.stderr
    consumers = [line.split("'")[1] for line in result.stderr.splitlines() if "SqlInbox" in line]
    assert consumers == ["atomic", "decorated", "manual"]
