"""
The rules of ``docs/internals/protocol/``, each tested by short histories.

A test fails when its rule is broken.  Where it is cheap, the naive rule stands beside
it and is seen to go wrong.  H1 to H27 are the holes of ``docs/internals/protocol.md``;
x(10) is a write x with timestamp 10.
"""
