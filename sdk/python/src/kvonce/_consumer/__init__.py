"""The consumers, which do not depend on the broker."""
