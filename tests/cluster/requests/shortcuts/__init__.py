"""Tests of ``twisted_kvs.requests.shortcuts``."""
