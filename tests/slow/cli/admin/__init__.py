"""Tests of ``twisted_kvs.cli.admin``."""
