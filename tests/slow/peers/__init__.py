"""Tests of the wire between nodes."""
