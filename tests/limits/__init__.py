"""Tests with real nodes that check a wall time if ``KVS_TIMED_TESTS`` is set."""
