"""What the tests in the folders ``requests/`` share."""
