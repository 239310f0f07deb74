"""The SQL that finds, counts and compacts versions."""
