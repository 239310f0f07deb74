"""Tests of ``twisted_kvs.simulation.workloads``."""
