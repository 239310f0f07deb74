"""Tests of ``twisted_kvs.operators``."""
