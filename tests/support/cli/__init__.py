"""What the tests in the folders ``cli/`` share."""
