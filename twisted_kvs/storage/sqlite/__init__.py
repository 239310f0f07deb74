"""The store in SQLite; ``store.py`` puts its parts together."""
