"""
The replication rules and their data types, without I/O.

Time and randomness are arguments, so the simulator can replay every run.
"""
