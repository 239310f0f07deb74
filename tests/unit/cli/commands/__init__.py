"""Tests of ``twisted_kvs.cli.commands``."""
