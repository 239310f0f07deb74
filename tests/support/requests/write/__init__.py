"""What the tests in the folders ``requests/write/`` share."""
