"""
Job queues across nodes: no popped job is lost, and blocked clients are served in order.

``redelivery.py`` and ``confirmations.py`` are the two ends of a pop: the primary and
the client's node.  ``blocked_pops.py`` and ``blocked.py`` are the same two ends of a
blocking command.

Rules: R43, pops; R44, blocked clients.
"""
