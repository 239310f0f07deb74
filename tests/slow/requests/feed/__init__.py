"""Tests of ``twisted_kvs.requests.feed``."""
