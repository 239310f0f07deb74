"""
Job queues across nodes: receipts of pops (R43) and blocked clients (R44).

Rules: R43, pops; R44, blocked clients.
"""
