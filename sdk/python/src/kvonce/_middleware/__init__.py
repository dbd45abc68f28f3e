"""The parts of the Idempotency-Key middleware."""
