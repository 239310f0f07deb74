"""Tests of ``twisted_kvs.core.cluster``."""
