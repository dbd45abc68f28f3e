"""The SQL outbox and its relay."""
