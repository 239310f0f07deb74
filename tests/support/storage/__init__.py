"""What the tests in the folders ``storage/`` share."""
