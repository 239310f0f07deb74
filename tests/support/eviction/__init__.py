"""What the tests in the folders ``eviction/`` share."""
