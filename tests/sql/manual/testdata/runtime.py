"""Runs a Lambda function for the test's invoker, and returns each event that succeeds."""

import json
import os
import traceback
from types import SimpleNamespace
from urllib.request import urlopen

from function import handler
from kvonce import RetryLater

while True:
    event = urlopen(os.environ["INVOKER"]).read()
    try:
        handler(json.loads(event), SimpleNamespace(get_remaining_time_in_millis=lambda: 900_000))
    except RetryLater:
        traceback.print_exc(limit=0)
    else:
        urlopen(os.environ["INVOKER"], event).close()
