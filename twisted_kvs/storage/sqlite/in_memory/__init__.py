"""The store of a node without a data directory."""
