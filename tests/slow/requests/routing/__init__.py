"""Tests of ``twisted_kvs.requests.routing``."""
