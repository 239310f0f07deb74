"""The bytecodes that three replicas execute for an operation; see ``rows.py``."""
