"""Reads and writes the files of backups."""
