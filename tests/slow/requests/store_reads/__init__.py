"""Tests of ``twisted_kvs.requests.store_reads``."""
