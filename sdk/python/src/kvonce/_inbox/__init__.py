"""The cluster's inbox: messages, grants and their leases."""
