"""
Job queues across nodes: redelivery of popped elements that no client has received
(R43), and clients that are blocked in ``BLPOP`` or the like (R44).
"""
