"""Tests of ``twisted_kvs.simulation.checks``."""
