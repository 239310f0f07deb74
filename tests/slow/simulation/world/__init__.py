"""Tests of ``twisted_kvs.simulation.world``."""
