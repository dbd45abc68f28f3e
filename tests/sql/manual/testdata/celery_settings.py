"""Gives the tasks' queue a dead-letter exchange, which Redis ignores."""

import os

from kombu import Queue

QUEUE = os.environ["QUEUE"]
ROUTE = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": f"{QUEUE}-rejected"}

task_queues = [Queue(QUEUE, queue_arguments=ROUTE)]
broker_connection_timeout = 120
worker_proc_alive_timeout = 120
broker_heartbeat = 0
