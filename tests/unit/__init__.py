"""Tests of single parts, without a cluster.  Together they take less than a minute."""
