"""The Redis commands that use keys, each a function of a ``Keyspace``, without I/O."""
