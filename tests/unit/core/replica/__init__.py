"""Tests of ``twisted_kvs.core.replica``."""
