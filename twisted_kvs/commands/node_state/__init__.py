"""What a node gives to its steps, and what it keeps between them."""
