"""What the tests in the folders ``resp/`` share."""
