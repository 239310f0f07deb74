"""Quick tests of whole clusters in memory, with the convergence properties."""
