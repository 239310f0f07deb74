"""The modules that are too slow for ``tests/unit`` and ``tests/cluster``."""
