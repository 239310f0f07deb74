"""Local storage of a node's versions: SQLite or memory, behind one interface."""
