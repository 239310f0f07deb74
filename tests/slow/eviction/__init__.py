"""The cap on the data of a node, and eviction."""
