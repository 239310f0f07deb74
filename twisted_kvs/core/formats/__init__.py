"""The versions and types that messages, stores and backups share."""
