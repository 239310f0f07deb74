"""What a bulk load must do for the keys of links; begin with ``restore.py``."""
