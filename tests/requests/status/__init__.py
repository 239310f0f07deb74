"""Tests of ``twisted_kvs.requests.status``."""
