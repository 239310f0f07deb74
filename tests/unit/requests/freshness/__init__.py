"""Tests of ``twisted_kvs.requests.freshness``."""
