"""What the tests in the folders ``peers/`` share."""
