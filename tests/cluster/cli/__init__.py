"""Tests of the ``kvs`` command."""
