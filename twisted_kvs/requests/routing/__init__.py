"""
Sends requests to other nodes: to any replica (R13), or to the primary (R23).

Rules: R13, proxy; R23, the primary.
"""
