"""
The deterministic simulator: real nodes on a virtual clock, network and disk.

A *history* is a list of operations, by clients and faults, that runs on one cluster.
Virtual time advances in time steps, and the *checkers* inspect the nodes after each.
An *excuse* is a fault after which a checker accepts a broken promise.  A *twin* is a
second process under a node's name.

A case is one occasion on which a checker could find a violation.  The checker judges
the case if it has no excuse.  A history is strict until a fault may destroy data.  The
oracle is the simulator's own record of every write.  A boot id identifies one process
of a node.  See ``docs/internals/testing.md``.
"""
