"""Tests of ``twisted_kvs.cli.transfer``."""
