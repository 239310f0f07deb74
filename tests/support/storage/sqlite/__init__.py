"""What the tests in the folders ``storage/sqlite/`` share."""
