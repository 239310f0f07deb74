"""
Job queues across nodes: receipts of pops and blocked clients.

Rules: R43, pops; R44, blocked clients.
"""
