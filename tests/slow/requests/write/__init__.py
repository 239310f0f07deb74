"""Tests of ``twisted_kvs.requests.write``."""
