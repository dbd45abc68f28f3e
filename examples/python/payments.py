#!/usr/bin/env python3
"""An exactly-once payment consumer that uses the HTTP API and only the standard library.

usage: payments.py NODE... < messages

NODE is a node's HTTP address, as host:port. Each input line is one delivery from a queue:
KEY AMOUNT ACCOUNT. A redelivered message has no effect, whichever process receives it.
If a message must be redelivered, its output line starts with "retry" and the exit code is 1.
"""

import http.client
import json
import sys
import time
from urllib.parse import quote

RETRY_SECONDS = 60


def call(nodes, path, body):
    """Tries each node in turn until one decides or time runs out. The message key makes retries safe."""
    deadline = time.monotonic() + RETRY_SECONDS
    while True:
        for node in nodes:
            connection = http.client.HTTPConnection(node, timeout=15)
            try:
                connection.request("POST", path, json.dumps(body))
                response = connection.getresponse()
                reply = json.load(response)
                if response.status not in (503, 504):
                    return reply
                print(f"{node}: {reply.get('code', response.status)}", file=sys.stderr)
            except (OSError, ValueError, http.client.HTTPException) as error:
                reply = {"code": "UNANSWERED"}  # the node is down or has crashed, or a proxy responded
                print(f"{node}: {error!r}", file=sys.stderr)
            finally:
                connection.close()
        if time.monotonic() >= deadline:
            return reply
        time.sleep(0.5)


def pay(nodes, key, amount, account):
    """Atomically debits the account and completes the message. Returns the action and a summary."""
    reply = call(nodes, "/v1/inbox/process/payments/" + quote(key), {
        "body": f"{amount} {account}",
        "txn": {"then": [{"increment": {"key": f"accounts/{account}", "by": -int(amount)}}]},
        "result": f"receipt of {key}",
    })
    action = reply.get("action", "retry")  # a response without an action may come from a proxy
    if "code" in reply or action == "retry":
        return action, reply.get("code", "UNEXPECTED_RESPONSE")
    return action, ("duplicate, " if reply.get("duplicate") else "") + reply.get("result", "no stored result")


def main():
    exit_code = 0
    for line in sys.stdin:
        action, summary = pay(sys.argv[1:], *line.split())
        # With a real queue, acknowledge the delivery for "ack", reject it for "dead_letter", and
        # return it to the queue for "retry".
        if action == "retry":
            summary, exit_code = f"retry, {summary}", 1
        print(summary, flush=True)
    return exit_code


if __name__ == "__main__":
    sys.exit(main())
