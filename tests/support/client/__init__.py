"""What the tests in the folders ``client/`` share."""
