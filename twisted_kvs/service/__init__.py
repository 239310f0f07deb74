"""The ``twistd kvs`` service: configuration, ordered start and stop, and logging."""
