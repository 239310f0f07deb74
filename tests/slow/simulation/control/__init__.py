"""Tests of the comparisons with a control cluster."""
