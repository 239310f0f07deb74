"""Tests of ``twisted_kvs.cluster``, in simulated clusters."""
