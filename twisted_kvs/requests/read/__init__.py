"""The stages of a read that takes no shortcut."""
