"""
Histories of a shop and its head office: writes, faults and restores.

A history is a text such as ``"push end=shop elements=2; cut_line"``.  Each
operation names a method of ``Play``, and each argument a parameter of that method.
Every history ends with ``Play.settle``.
"""
