"""Runs Redis steps on this node's store, also those that take many turns."""
