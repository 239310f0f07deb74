"""What the tests in the folders ``simulation/`` share."""
