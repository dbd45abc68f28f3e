"""The former location of a class in a pickled `RabbitSource`; see _pickles.py."""

from ._brokers.amqp import Brokers

__all__ = ["Brokers"]
