"""Tests of ``twisted_kvs.requests.local``."""
