"""The routes for operators: health, status, metrics and the web UI's data."""
