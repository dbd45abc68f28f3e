"""Requests to the cluster: failover, key-value operations, sessions, locks and watches."""
