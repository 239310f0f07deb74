"""Tests of ``twisted_kvs.requests``, with real nodes in simulated clusters."""
