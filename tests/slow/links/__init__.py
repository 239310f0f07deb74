"""Tests of the links between a shop and its head office."""
