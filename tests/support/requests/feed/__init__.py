"""What the tests in the folders ``requests/feed/`` share."""
