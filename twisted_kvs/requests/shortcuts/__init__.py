"""Forwards simple reads at less cost than routing does."""
