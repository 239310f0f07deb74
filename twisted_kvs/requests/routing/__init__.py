"""
Sends requests to other nodes: to any replica, or to the primary.

Rules: R13, proxy; R23, the primary.
"""
