"""The mutations, each of which breaks one rule, and the command that runs them."""
