"""``kvs import --check``: whether the application of a Redis fits this store."""
