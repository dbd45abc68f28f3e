"""Usage: call.py hold|readmit BODY"""

import sys
from pathlib import Path

import kvonce
from debits import consumer

message = kvonce.BrokerMessage(sys.argv[2].encode())
if sys.argv[1] == "readmit":
    consumer.readmit(message)
while sys.argv[1] == "hold" and not Path("holding").exists():
    consumer.attempt(message)
