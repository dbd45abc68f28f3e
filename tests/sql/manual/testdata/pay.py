"""Calls the manual's function for each argument of the form ID=CENTS."""

import sys

from accounts import pay

for argument in sys.argv[1:]:
    payment, cents = argument.split("=")
    pay(payment, "alice", int(cents))
