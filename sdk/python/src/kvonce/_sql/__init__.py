"""The SQL inbox, and the database access that the outbox and the consumers share with it."""
