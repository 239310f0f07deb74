"""Support for the operator's commands: status table, replica moves, ``kvs init``."""
