"""Tests of ``twisted_kvs.groups``."""
