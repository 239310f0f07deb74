"""Bulk loads: any number of writes in one HTTP request; ``loads.py`` runs them."""
