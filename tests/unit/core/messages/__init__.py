"""Tests of ``twisted_kvs.core.messages``."""
