"""The Redis protocol."""
