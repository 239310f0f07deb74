"""Tests of ``twistd kvs``."""
