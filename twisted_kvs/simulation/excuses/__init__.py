"""The events that weaken a guarantee, and so excuse what a checker finds."""
