"""
The jobs of each family, in the order in which they run.

Each module has ``jobs(n, calls)``.  ``n`` is the number of keys or items in the store.
``calls`` is the unit for the number of single commands.  Choose counts and repeats so
that a job takes a node at least 0.3 s: the CPU time of a shorter one varies too much.
"""
