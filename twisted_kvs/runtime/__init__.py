"""What the parts of a node run in: clocks, timers, and their shares of each turn."""
