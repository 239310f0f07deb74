"""Tests of ``twisted_kvs.replication.gossip``, in simulated clusters."""
