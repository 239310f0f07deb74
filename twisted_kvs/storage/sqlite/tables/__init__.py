"""The tables of the database, and how versions are stored in them."""
