"""Tests with real nodes on loopback, and the harness of all tests with real nodes."""
