"""Tests of ``twisted_kvs.core.auth``."""
