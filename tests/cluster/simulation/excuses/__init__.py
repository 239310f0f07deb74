"""Tests of ``twisted_kvs.simulation.excuses``."""
