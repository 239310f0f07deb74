"""Tests of ``twisted_kvs.transfer``."""
