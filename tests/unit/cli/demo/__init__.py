"""Tests of ``twisted_kvs.cli.demo``."""
