"""Loads a pickled `TxnResult` of 0.4.0 to 0.6.0, whose lifetime names a function in this module."""

from ._store.session_flows import _ephemeral_lost

__all__ = ["_ephemeral_lost"]
