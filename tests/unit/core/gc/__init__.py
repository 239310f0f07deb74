"""Tests of ``twisted_kvs.core.gc``."""
