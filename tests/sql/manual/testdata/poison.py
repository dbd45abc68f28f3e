"""Usage: poison.py BODY. Adds up the delays of a message that always fails, without waiting for them."""

import sys

import kvonce
from debits import consumer

seconds = 0.0
while (decision := consumer.attempt(kvonce.BrokerMessage(sys.argv[1].encode()))).retry:
    seconds += decision.delay if decision.status == "failed" else 0
if decision.code != "DEAD" or seconds >= 60:
    sys.exit(f"the message delays its queue for {seconds:.0f} s: {decision.error}")
