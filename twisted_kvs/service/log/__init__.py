"""The format of a node's log, and the thread that writes it."""
