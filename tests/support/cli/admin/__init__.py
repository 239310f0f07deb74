"""What the tests in the folders ``cli/admin/`` share."""
