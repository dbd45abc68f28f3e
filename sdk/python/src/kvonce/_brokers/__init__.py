"""Calls of the brokers' optional client libraries. Import no module here, because each library may be missing."""
