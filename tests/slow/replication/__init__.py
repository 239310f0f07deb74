"""Tests of ``twisted_kvs.replication``, in simulated clusters."""
