"""Adds a Celery task for each argument."""

import json
import sys

from tasks import debit

for body in sys.argv[1:]:
    debit.delay(json.loads(body))
