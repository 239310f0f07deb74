"""Reference models of what should happen, which the checkers compare nodes with."""
