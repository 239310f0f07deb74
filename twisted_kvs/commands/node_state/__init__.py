"""What a node gives to its Redis commands, and what it keeps between them."""
