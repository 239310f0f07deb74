"""Anti-entropy: rounds with random peers, which compare version vectors."""
