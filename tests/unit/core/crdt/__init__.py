"""Tests of ``twisted_kvs.core.crdt``."""
