"""Tests of ``twisted_kvs.replication.compaction``, in simulated clusters."""
