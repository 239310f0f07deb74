"""What the tests in memory share, in the folders of the package."""
