"""Tests of ``twisted_kvs.core.queries``."""
